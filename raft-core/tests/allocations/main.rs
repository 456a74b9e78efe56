//! The memory of nodes, measured by an allocator that counts.

mod foreign_types;
mod groups;
mod hosts;
mod idle;
mod links;
mod memory;
