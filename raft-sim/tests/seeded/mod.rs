//! Property tests that get the same inputs in every run. The other crates link to this file, because each package needs it.

/// Declares tests like the macro of quickcheck, which would draw a new seed in each run and fail unrelated changes at random.
///
/// Each property gets 100 inputs, unless `QUICKCHECK_TESTS` sets another number.
macro_rules! properties {
    ($(
        $(#[$attribute:meta])*
        fn $name:ident($($argument:ident: $input:ty),*) -> $verdict:ty { $($code:tt)* }
    )*) => {$(
        #[test]
        $(#[$attribute])*
        fn $name() {
            fn property($($argument: $input),*) -> $verdict { $($code)* }
            // The default of quickcheck. It bounds the length of lists.
            const SIZE: usize = 100;
            const SEED: u64 = 0;
            quickcheck::QuickCheck::new()
                .rng(quickcheck::Gen::from_size_and_seed(SIZE, SEED))
                .quickcheck(property as fn($($input),*) -> $verdict);
        }
    )*};
}
