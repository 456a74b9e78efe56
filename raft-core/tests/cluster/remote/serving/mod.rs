//! A port alone, with clients whose frames are written by hand.

mod clusters;
mod connections;
mod driver;
mod limits;
mod polls;
mod queries;
mod wire;
