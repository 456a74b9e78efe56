//! The functions of a state machine that a trait object cannot have.
//!
//! Replicas call `Command::decode`, `Image::read` and `decode_reply` with nothing but bytes, so no
//! value says which type they have to return. The thread knows it: a cluster runs on one thread,
//! and only behind an [`Entered`].

use std::cell::Cell;
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};

use raft_core::Bytes;
use raft_core::replica::{Command, CommandError, Image, ImageError, Source};

use super::machine::ErasedMachine;
use super::values::{ErasedCommand, ErasedImage, ErasedReply};
use crate::workload::machine::Machine;

thread_local! {
    static CURRENT: Cell<Option<MachineType>> = const { Cell::new(None) };
}

/// The type behind an [`ErasedMachine`].
#[derive(Clone, Copy)]
pub(crate) struct MachineType(&'static dyn SizedMethods);

/// A value during whose life a [`MachineType`] is the current one of the thread.
///
/// The earlier type returns when this is dropped, also in a panic. So a client can use clusters of
/// several types, and a callback can run another simulation.
pub(crate) struct Entered<T> {
    value: T,
    outer: Option<MachineType>,
}

/// The methods that need `Self: Sized` in the traits of `raft-core`.
pub(super) trait SizedMethods: Sync {
    fn decode_command(&self, bytes: &Bytes) -> Result<ErasedCommand, CommandError>;
    fn decode_leniently(&self, bytes: &Bytes) -> Result<ErasedCommand, CommandError>;
    fn read_image(&self, source: &mut dyn Source) -> Result<ErasedImage, ImageError>;
    fn encode_reply(&self, reply: &ErasedReply) -> Option<Bytes>;
    fn decode_reply(&self, bytes: &Bytes) -> Option<ErasedReply>;
    fn prepare(&self, machine: &ErasedMachine, commands: &mut dyn Iterator<Item = &[u8]>);
    fn image(&self, machine: &ErasedMachine) -> ErasedImage;
    fn restore(&self, machine: &mut ErasedMachine, image: ErasedImage);
}

/// Returns the methods of the type that the thread has entered last.
pub(super) fn current() -> &'static dyn SizedMethods {
    let entered = CURRENT.get();
    entered.expect("a cluster runs only behind `Entered`").0
}

impl MachineType {
    pub(super) fn of<S: Machine + 'static>() -> Self {
        Self(&PhantomData::<fn() -> S>)
    }

    pub(crate) fn enter<T>(self, value: T) -> Entered<T> {
        let outer = CURRENT.replace(Some(self));
        Entered { value, outer }
    }
}

impl<T> Deref for Entered<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for Entered<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

impl<T> Drop for Entered<T> {
    fn drop(&mut self) {
        CURRENT.set(self.outer);
    }
}

impl<S: Machine + 'static> SizedMethods for PhantomData<fn() -> S> {
    fn decode_command(&self, bytes: &Bytes) -> Result<ErasedCommand, CommandError> {
        S::Command::decode(bytes).map(ErasedCommand::new)
    }

    fn decode_leniently(&self, bytes: &Bytes) -> Result<ErasedCommand, CommandError> {
        S::Command::decode_leniently(bytes).map(ErasedCommand::new)
    }

    fn read_image(&self, source: &mut dyn Source) -> Result<ErasedImage, ImageError> {
        S::Image::read(source).map(ErasedImage::new)
    }

    fn encode_reply(&self, reply: &ErasedReply) -> Option<Bytes> {
        S::encode_reply(reply.typed())
    }

    fn decode_reply(&self, bytes: &Bytes) -> Option<ErasedReply> {
        S::decode_reply(bytes).map(ErasedReply::new)
    }

    fn prepare(&self, machine: &ErasedMachine, commands: &mut dyn Iterator<Item = &[u8]>) {
        machine.typed::<S>().prepare(commands);
    }

    fn image(&self, machine: &ErasedMachine) -> ErasedImage {
        ErasedImage::new(machine.typed::<S>().image())
    }

    fn restore(&self, machine: &mut ErasedMachine, image: ErasedImage) {
        machine.typed_mut::<S>().restore(image.into_typed());
    }
}
