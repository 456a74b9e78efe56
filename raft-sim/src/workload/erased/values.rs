//! The commands, queries, replies and images of an erased state machine.

use std::any::Any;
use std::fmt;
use std::rc::Rc;

use raft_core::Bytes;
use raft_core::replica::{Command, CommandError, Image, ImageError, Sink, Source};

use super::ONE_TYPE;
use super::machine_type::current;
use crate::workload::Request;

pub(crate) struct ErasedCommand(Box<dyn AnyCommand>);

#[derive(Clone)]
pub(crate) struct ErasedQuery(Rc<dyn AnyQuery>);

#[derive(Clone)]
pub(crate) struct ErasedReply(Rc<dyn AnyReply>);

pub(crate) struct ErasedImage(Box<dyn AnyImage>);

trait AnyCommand: Any + fmt::Debug {
    fn encode(&self) -> Bytes;
    fn encode_into(&self, out: &mut Vec<u8>);
    fn is_readable(&self, encoded: &Bytes) -> bool;
    fn is_upkeep(&self) -> bool;
}

trait AnyQuery: Any + fmt::Debug {}

trait AnyReply: Any + fmt::Debug {
    fn equals(&self, other: &ErasedReply) -> bool;
}

trait AnyImage: Any + Send {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError>;
    fn content_hash(&self) -> Option<u64>;
}

pub(super) fn erase_request(
    request: Request<impl Command + fmt::Debug + 'static, impl fmt::Debug + 'static>,
) -> Request<ErasedCommand, ErasedQuery> {
    match request {
        Request::Command(command) => Request::Command(ErasedCommand::new(command)),
        Request::Query(query) => Request::Query(ErasedQuery::new(query)),
    }
}

impl ErasedCommand {
    pub(crate) fn new(command: impl Command + fmt::Debug + 'static) -> Self {
        Self(Box::new(command))
    }

    pub(super) fn typed<C: Any>(&self) -> &C {
        <dyn Any>::downcast_ref(&*self.0).expect(ONE_TYPE)
    }

    pub(super) fn into_typed<C: Any>(self) -> C {
        *Box::<dyn Any>::downcast(self.0).expect(ONE_TYPE)
    }
}

#[deny(clippy::missing_trait_methods)]
impl Command for ErasedCommand {
    fn encode(&self) -> Bytes {
        self.0.encode()
    }

    fn encode_into(&self, out: &mut Vec<u8>) {
        self.0.encode_into(out);
    }

    fn is_readable(&self, encoded: &Bytes) -> bool {
        self.0.is_readable(encoded)
    }

    fn is_upkeep(&self) -> bool {
        self.0.is_upkeep()
    }

    fn decode(bytes: &Bytes) -> Result<Self, CommandError> {
        current().decode_command(bytes)
    }

    fn decode_leniently(bytes: &Bytes) -> Result<Self, CommandError> {
        current().decode_leniently(bytes)
    }

    // The simulator has to report a variant without a version, which a leader would refuse only while it knows of an old member.
    fn variants() -> Vec<raft_core::replica::Variant> {
        Vec::new()
    }

    fn variant_in(_: &[u8]) -> Option<raft_core::replica::Variant> {
        None
    }
}

impl fmt::Debug for ErasedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<C: Command + fmt::Debug + 'static> AnyCommand for C {
    fn is_upkeep(&self) -> bool {
        Command::is_upkeep(self)
    }

    fn encode(&self) -> Bytes {
        Command::encode(self)
    }

    fn encode_into(&self, out: &mut Vec<u8>) {
        Command::encode_into(self, out);
    }

    fn is_readable(&self, encoded: &Bytes) -> bool {
        Command::is_readable(self, encoded)
    }
}

impl ErasedQuery {
    pub(crate) fn new(query: impl fmt::Debug + 'static) -> Self {
        Self(Rc::new(query))
    }

    pub(crate) fn typed<Q: Any>(&self) -> &Q {
        <dyn Any>::downcast_ref(&*self.0).expect(ONE_TYPE)
    }
}

impl fmt::Debug for ErasedQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<Q: fmt::Debug + 'static> AnyQuery for Q {}

impl ErasedReply {
    pub(super) fn new(reply: impl PartialEq + fmt::Debug + 'static) -> Self {
        Self(Rc::new(reply))
    }

    pub(crate) fn typed<R: Any>(&self) -> &R {
        <dyn Any>::downcast_ref(&*self.0).expect(ONE_TYPE)
    }
}

impl PartialEq for ErasedReply {
    // Equal pointers prove nothing: the checker has to notice a reply such as NaN.
    fn eq(&self, other: &Self) -> bool {
        (*self.0).equals(other)
    }
}

impl fmt::Debug for ErasedReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<R: PartialEq + fmt::Debug + 'static> AnyReply for R {
    fn equals(&self, other: &ErasedReply) -> bool {
        self == other.typed::<R>()
    }
}

impl ErasedImage {
    pub(super) fn new(image: impl Image) -> Self {
        Self(Box::new(image))
    }

    pub(super) fn into_typed<I: Any>(self) -> I {
        *Box::<dyn Any>::downcast(self.0).expect(ONE_TYPE)
    }
}

#[deny(clippy::missing_trait_methods)]
impl Image for ErasedImage {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        self.0.write(sink)
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        current().read_image(source)
    }

    fn content_hash(&self) -> Option<u64> {
        self.0.content_hash()
    }
}

impl<I: Image> AnyImage for I {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        Image::write(self, sink)
    }

    fn content_hash(&self) -> Option<u64> {
        Image::content_hash(self)
    }
}
