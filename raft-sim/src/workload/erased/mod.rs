//! Type erasure: one state machine type that stands for all, so that the simulator is compiled once.
//!
//! The simulator is generic over the state machine, and takes minutes to optimise. This crate
//! compiles it for [`ErasedMachine`]. A program compiles only the adapters of this module, and the
//! public types that call them. Their methods must reach the simulator through functions without
//! type parameters, and must not own its types: otherwise the program compiles that code again.
//!
//! Read first: [`machine`], then [`machine_type`].
//!
//! Invariant: the user's machine gets the same calls as without erasure. Only clones of a query or
//! a reply share one value.

mod hooks;
mod machine;
mod machine_type;
mod values;

pub(crate) use self::hooks::ErasedWorkload;
pub(crate) use self::machine::ErasedMachine;
pub(crate) use self::machine_type::{Entered, MachineType};
pub(crate) use self::values::{ErasedCommand, ErasedQuery, ErasedReply};

/// The reason why each downcast succeeds.
const ONE_TYPE: &str = "all values of a cluster belong to one type of state machine";
