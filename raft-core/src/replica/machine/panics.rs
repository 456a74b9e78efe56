//! Catches panics of the program's code, and names the method that has panicked.
//!
//! Each call of that code goes through [`named`], which costs nothing unless it unwinds. [`contain`] catches the panic
//! where its damage ends: around a request, a snapshot, or a batch of entries.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

#[cfg(doc)]
use super::StateMachine;
use crate::primitives::Index;

/// A panic in the program's code, or an error from [`StateMachine::fatal_error`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{method}` {}{}: {message}",
    if *panicked { "panicked" } else { "reported an error" },
    entry.map(|index| format!(" at entry {index}")).unwrap_or_default()
)]
#[non_exhaustive]
pub struct MachineFailure {
    /// The method that panicked, or after which the error was found, such as `StateMachine::apply`.
    pub method: &'static str,
    /// The entry that it was called for, or the last one of its batch.
    pub entry: Option<Index>,
    /// The message of the panic, or the error.
    pub message: String,
    /// Whether it is a panic.
    pub panicked: bool,
}

impl MachineFailure {
    /// Calls code of the program, for drivers. Without the feature `std`, a panic is not caught.
    ///
    /// # Errors
    ///
    /// If it panics. The failure names `method`, unless this crate knows the method that was running.
    #[inline]
    pub fn catch<T>(method: &'static str, call: impl FnOnce() -> T) -> Result<T, Box<Self>> {
        catch(true, Some(method), call)
    }
}

#[cfg(feature = "std")]
std::thread_local! {
    /// The call that the present panic has left.
    static UNWOUND: core::cell::Cell<Option<(&'static str, Option<Index>)>> = const { core::cell::Cell::new(None) };
}

/// Calls code of the program, so that a panic in it has a method and an entry.
#[inline(always)]
pub(crate) fn named<T>(method: &'static str, entry: Option<Index>, call: impl FnOnce() -> T) -> T {
    struct Unwinding((&'static str, Option<Index>));
    impl Drop for Unwinding {
        fn drop(&mut self) {
            let _call = self.0;
            #[cfg(feature = "std")]
            UNWOUND.set(Some(_call));
        }
    }
    let unwinding = Unwinding((method, entry));
    let result = call();
    core::mem::forget(unwinding);
    result
}

/// Catches a panic of a [`named`] call if `contains` is set. Any other panic is a bug of this crate, and goes on.
#[inline]
pub(crate) fn contain<T>(contains: bool, work: impl FnOnce() -> T) -> Caught<T> {
    catch(contains, None, work)
}

pub(crate) type Caught<T> = Result<T, Box<MachineFailure>>;

#[cfg(not(feature = "std"))]
fn catch<T>(_: bool, _: Option<&'static str>, work: impl FnOnce() -> T) -> Caught<T> {
    Ok(work())
}

#[cfg(feature = "std")]
#[inline]
fn catch<T>(contains: bool, method: Option<&'static str>, work: impl FnOnce() -> T) -> Caught<T> {
    std::panic::catch_unwind(core::panic::AssertUnwindSafe(work)).map_err(|panic| {
        let call = UNWOUND.take().or(method.map(|method| (method, None)));
        let Some((method, entry)) = call.filter(|_| contains) else {
            std::panic::resume_unwind(panic)
        };
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        Box::new(MachineFailure {
            method,
            entry,
            message: text.unwrap_or("the panic has no message").into(),
            panicked: true,
        })
    })
}
