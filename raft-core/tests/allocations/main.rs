//! The memory of nodes, measured by an allocator that counts.

mod idle;
mod memory;
