//! Does nothing. Only a package with a build script can turn on features of `cc`.

// The dependency enables parallel builds in other crates. This tells Cargo that it is intended.
use cc as _;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
}
