//! Procedures of operators that take seconds. The modules of the same names in `kv` have the
//! short ones.

mod membership;
mod quota;
mod solo;
mod tls;
