//! The connection of one client: its input, pending requests and output.
//!
//! Invariant: replies are sent in the order of their commands, and each command sees the effects of those before it, and
//! of none after it. Therefore reads and writes are pending together only in the log, or as routines. An
//! administrative request is pending alone.

pub(crate) mod access;
pub(crate) mod joining;
pub(crate) mod library;
pub(crate) mod logged_reads;
mod memory;
mod output;
mod pipeline;
pub(super) mod place;
mod reply_order;
mod routine_memory;
pub(crate) mod slowlog;
pub(crate) mod transaction;
mod waiting;
mod write_stop;

use std::io::{ErrorKind, Write};
use std::net::{Shutdown, SocketAddr};

use bytes::{Bytes, BytesMut};
use mio::net::TcpStream;
use raft_core::Time;
use raft_threaded::net::Stream;

use self::access::{Access, Database, Permission};
use self::library::Library;
use self::output::Output;
pub(crate) use self::output::{Repeating, shared_bytes};
use self::place::Place;
use self::reply_order::Replies;
pub(crate) use self::reply_order::Slot;
use self::routine_memory::RoutineMemory;
use self::transaction::Transaction;
pub(crate) use self::waiting::Waiting;
use self::write_stop::WriteStop;
use super::FULL;
use super::notes::{Event, Subject};
use crate::parse::table::has_subcommands;
use crate::parse::{Parsed, Reads};
use crate::resp::{Limits, Parser, Protocol, Reply, Request as Words};

/// The maximum number of unparsed bytes, unless a single argument is longer or the client does not read.
const INPUT_BYTES_MAX: usize = 256 << 10;
/// The number of bytes to read ahead in one turn while the client does not read.
const AHEAD_BYTES_MAX: usize = 1 << 20;
/// The number of encoded bytes above which further replies wait.
const OUTPUT_BYTES_MAX: usize = 64 << 10;
/// The size of the unsent replies above which no more commands are executed, unless more input waits.
const UNSENT_BYTES_MAX: usize = 1 << 20;
/// The lower limit of each of these while memory is scarce.
const SCARCE_BYTES: usize = 16 << 10;
/// The expected size of the first reply.
const REPLY_BYTES: usize = 1 << 10;
/// The size of the pending routines and of the expected replies above which no more commands are executed.
const EXPECTED_BYTES_MAX: usize = 16 << 20;
/// The length that is kept of a command's name.
const COMMAND_BYTES_MAX: usize = 32;
/// The length up to which a client's name is always accepted and shown. 10,000 of them take 20 MiB.
pub(crate) const SHORT_NAME_BYTES: usize = 2 << 10;
/// The maximum number of pending commands on one connection.
const PENDING_MAX: usize = 4_096;

/// A client's connection.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) id: u64,
    stream: Stream<TcpStream>,
    /// The client's address.
    pub(crate) from: SocketAddr,
    input: BytesMut,
    parser: Parser,
    /// The number of bytes that the parser keeps of an incomplete command.
    partial: usize,
    output: Output,
    pub(crate) protocol: Protocol,
    pub(crate) name: Bytes,
    pub(crate) library: Library,
    /// The name of the last command, with its subcommand.
    pub(super) last_command: Vec<u8>,
    /// The number of bytes in which it arrived.
    last_bytes: usize,
    /// The memory of its words beyond their contents. Even an empty word takes some.
    pub(super) last_overhead: usize,
    /// When the client connected.
    pub(crate) since: Time,
    permission: Permission,
    /// The password with which the client has logged in.
    pub(super) password: Option<Bytes>,
    pub(super) place: Place,
    /// Whether permission and place allow every command.
    is_unrestricted: bool,
    /// The consistency of reads.
    pub(crate) reads: Reads,
    pub(crate) database: Database,
    pub(crate) transaction: Transaction,
    /// The replies that are not in `output` yet.
    replies: Replies,
    waiting: Option<Waiting>,
    write_stop: Option<WriteStop>,
    /// The number of requests without a reply.
    pub(super) pending: usize,
    routines: RoutineMemory,
    /// The number of commands that have joined routines since the last real one.
    joined_in_a_row: usize,
    /// The size of the largest recent reply.
    reply_bytes: usize,
    /// The memory that the connection may occupy before its commands are held back.
    share: usize,
    /// The input that it may store while its client does not read.
    input_share: usize,
    /// The memory that was counted for this connection.
    pub(crate) counted: usize,
    /// The part of it that was counted as buffers.
    pub(crate) counted_buffers: usize,
    /// Since when the client has read nothing, although there is output for it.
    unread: Option<Time>,
    /// When anything was last received, executed or sent.
    pub(super) active: Time,
    /// When the connection was ended with an error. The client can still read it; its input is discarded.
    cut: Option<Time>,
    /// A command that must wait until pending requests of another kind are complete, or a transaction that needs another turn.
    pub(super) held: Option<Parsed>,
    readable: bool,
    /// The client has closed its side; reading continues until the end of the stream.
    ending: bool,
    /// The end of the stream was read; commands received before it are still executed.
    ended: bool,
    /// The input may contain another complete command.
    unparsed: bool,
    /// The input lies in a large allocation. Its capacity does not tell, because parsed commands are split off.
    has_large_input: bool,
    /// Why a request was refused that no client of this cluster sends, until it is logged.
    pub(super) complaint: Option<String>,
    /// No more input is accepted; the connection closes once everything is written.
    pub(super) closing: bool,
    /// The connection is in the list of those that may have commands to execute.
    pub(super) ready: bool,
    /// The connection is in the list of those that may have output to write.
    pub(super) unsent: bool,
    /// The connection is in the list of those with new replies.
    pub(super) replied: bool,
}

/// Returns whether a client is on this machine, of which it may use any address.
pub(super) fn is_local(from: SocketAddr, socket: &TcpStream) -> bool {
    from.ip().to_canonical().is_loopback()
        || socket.local_addr().is_ok_and(|own| own.ip() == from.ip())
}

impl Connection {
    pub(crate) fn new(
        id: u64,
        stream: Stream<TcpStream>,
        from: SocketAddr,
        permission: Permission,
        now: Time,
    ) -> Self {
        Self {
            id,
            stream,
            from,
            input: BytesMut::new(),
            parser: Parser::new(permission.limits()),
            partial: 0,
            output: Output::default(),
            protocol: Protocol::Resp2,
            name: Bytes::new(),
            library: Library::default(),
            last_command: Vec::new(),
            last_bytes: 0,
            last_overhead: 0,
            since: now,
            permission,
            password: None,
            place: Place::Regular,
            is_unrestricted: permission == Permission::Trusted,
            reads: Reads::default(),
            database: Database::default(),
            transaction: Transaction::default(),
            replies: Replies::default(),
            waiting: None,
            write_stop: None,
            pending: 0,
            routines: RoutineMemory::default(),
            joined_in_a_row: 0,
            reply_bytes: REPLY_BYTES,
            share: 0,
            input_share: 0,
            counted: 0,
            counted_buffers: 0,
            unread: None,
            active: now,
            cut: None,
            held: None,
            readable: true,
            ending: false,
            ended: false,
            unparsed: false,
            has_large_input: false,
            complaint: None,
            closing: false,
            ready: false,
            unsent: false,
            replied: false,
        }
    }

    pub(super) const fn permission(&self) -> Permission {
        self.permission
    }

    /// Sets the client's permissions after authentication.
    pub(crate) fn set_permission(&mut self, permission: Permission) {
        self.permission = permission;
        self.is_unrestricted = matches!(
            (permission, self.place),
            (Permission::Trusted, Place::Regular)
        );
        self.parser.set_limits(permission.limits());
    }

    /// Keeps a password that was accepted, to check it again later.
    pub(crate) fn keep_password(&mut self, shown: &[u8], access: &Access) {
        // A port without a password accepts any, of any length.
        if access.password.is_some() {
            self.password = Some(Bytes::copy_from_slice(shown));
        }
    }

    /// Moves the connection to a reserved place.
    pub(super) const fn reserve(&mut self, place: Place) {
        self.place = place;
        self.is_unrestricted = false;
    }

    /// Returns an error if the client may not send this request.
    pub(super) fn check(&mut self, parsed: &Parsed) -> Result<(), String> {
        if self.is_unrestricted {
            return Ok(());
        }
        let place = self.place.after(parsed).ok_or_else(|| self.turn_away())?;
        self.permission.check(parsed)?;
        self.place = place;
        Ok(())
    }

    /// Closes a connection in a reserved place, which then counts as refused. Returns its last reply.
    pub(super) fn turn_away(&mut self) -> String {
        self.place = Place::Stranger(self.active);
        self.closing = true;
        FULL.to_string()
    }

    /// Forgets what the client has set, as if it had just connected.
    pub(crate) fn reset(&mut self, access: &Access) {
        self.set_permission(access.initial_permission(is_local(self.from, self.stream.socket())));
        self.password = None;
        self.protocol = Protocol::Resp2;
        self.name = Bytes::new();
        self.reads = Reads::default();
        self.database = Database::default();
        self.transaction = Transaction::default();
    }

    /// Whether the TLS handshake is in progress.
    pub(super) fn is_shaking_hands(&self) -> bool {
        self.stream.is_shaking_hands()
    }

    /// Returns the start of the client's name.
    pub(crate) fn short_name(&self) -> &[u8] {
        &self.name[..self.name.len().min(SHORT_NAME_BYTES)]
    }

    /// Returns the client's address and name, for the log.
    pub(crate) fn client(&self) -> String {
        let address = self.from;
        if self.name.is_empty() {
            return format!("client {address}");
        }
        // A note has a limited length, and has to hold the order, too.
        let name = &self.name[..self.name.len().min(64)];
        format!("client {address} ({})", name.escape_ascii())
    }

    /// Ends the connection; returns the socket, to deregister it.
    pub(crate) fn end(&mut self) -> &mut TcpStream {
        self.stream.say_goodbye();
        self.stream.socket_mut()
    }

    /// Notes that the socket is readable, or that the client has closed its side.
    pub(super) const fn mark_readable(&mut self, ending: bool) {
        self.readable = true;
        self.ending |= ending;
    }

    /// Notes that the socket has room, so the client has read. The next write may be many turns away.
    pub(super) const fn mark_writable(&mut self) {
        self.unread = None;
    }

    /// Whether the client has disconnected, as far as is known.
    pub(super) const fn is_gone(&self) -> bool {
        self.closing || self.ending
    }

    /// Whether there is something to execute, parse or read, and capacity for it.
    pub(super) fn wants_turn(&self) -> bool {
        if self.cut.is_some() {
            self.readable
        } else {
            self.may_execute() || self.may_read_ahead() || self.must_repeat()
        }
    }

    fn may_execute(&self) -> bool {
        let more = match &self.held {
            Some(held) => self.may_take(held),
            // An end of the stream that was read while there was no capacity is still to be handled.
            None => (self.readable || self.unparsed || self.ended) && !self.closing,
        };
        more && self.has_room()
    }

    /// Whether to store further input because the client does not read. It may be waiting to send the rest of a
    /// pipeline.
    fn may_read_ahead(&self) -> bool {
        self.is_stuck() && self.input.len() < self.input_share
    }

    /// Whether nothing can be executed until the client reads, and it has sent more.
    fn is_stuck(&self) -> bool {
        self.readable && !self.closing && self.unread.is_some() && !self.may_execute()
    }

    /// Whether more commands may be accepted, which limits unsent replies and pending commands.
    pub(super) fn has_room(&self) -> bool {
        let unsent_max = self.share.clamp(SCARCE_BYTES, UNSENT_BYTES_MAX);
        // Replies may take as much memory as the commands that wait: execution releases the memory of these.
        let unsent_max = unsent_max.max(self.input.len());
        let replies = self.pending.saturating_mul(self.reply_bytes);
        let expected = replies.saturating_add(self.routines.bytes());
        let expected_max = self.share.clamp(SCARCE_BYTES, EXPECTED_BYTES_MAX);
        self.unsent_bytes() < unsent_max
            && self.pending < PENDING_MAX
            && (self.pending == 0 || expected < expected_max)
    }

    /// Whether the client has output that it does not read, or was sent a final error.
    pub(super) const fn needs_watch(&self) -> bool {
        self.unread.is_some() || self.cut.is_some()
    }

    pub(super) const fn is_cut(&self) -> bool {
        self.cut.is_some()
    }

    /// Ends the connection with an error after the encoded replies.
    ///
    /// Further input is discarded, because a client that still sends would not read the error, and because closing a
    /// socket with unread input can destroy what the client has not received yet.
    pub(super) fn cut(&mut self, error: &str, now: Time) {
        self.held = None;
        self.input = BytesMut::new();
        self.partial = 0;
        self.parser = Parser::default();
        self.name = Bytes::copy_from_slice(self.short_name());
        self.transaction = Transaction::default();
        self.replies.clear();
        self.output
            .push(&Reply::Error(error.to_string()), self.protocol);
        self.closing = true;
        self.cut = Some(now);
    }

    /// Reads available input into `scratch`, then appends it to the input buffer. Returns the number of bytes read.
    pub(crate) fn read(&mut self, scratch: &mut [u8], now: Time) -> usize {
        let buffered = self.input.len();
        let mut bytes = buffered;
        let enough = if self.may_read_ahead() || self.cut.is_some() {
            bytes + AHEAD_BYTES_MAX
        } else if self.has_room() {
            // The parser needs a whole line to make progress.
            let enough = self.share.min(INPUT_BYTES_MAX);
            let needed = self.parser.wanted().max(Limits::default().line_bytes_max);
            enough.max(needed)
        } else {
            0
        };
        while self.readable && bytes < enough {
            let most = scratch.len().min(enough - bytes);
            match self.stream.try_read(&mut scratch[..most]) {
                Ok(Some(0)) => (self.readable, self.ended) = (false, true),
                Ok(Some(count)) => {
                    bytes += count;
                    self.active = now;
                    if self.cut.is_none() {
                        self.input.extend_from_slice(&scratch[..count]);
                        self.unparsed = true;
                        self.has_large_input |= self.input.capacity() > SCARCE_BYTES;
                    }
                    // A partly filled buffer means that the socket is drained, which saves a call to find out.
                    self.readable = count == most || self.ending || self.stream.is_encrypted();
                }
                Ok(None) => self.readable = false,
                Err(error) => {
                    if error.kind() == ErrorKind::InvalidData {
                        // An unencrypted client can read this. A TLS client has received a TLS alert.
                        let sentence =
                            b"-ERR this port is encrypted: redis-cli --tls --cacert FILE\r\n";
                        let _ = self.stream.socket_mut().write(sentence);
                        self.complaint = Some(if self.stream.found_plain_data() {
                            "it does not use TLS, and this port is encrypted".to_string()
                        } else {
                            error.to_string()
                        });
                    }
                    self.readable = false;
                    self.ended = true;
                    self.closing = true;
                }
            }
        }
        bytes - buffered
    }

    /// Returns the next complete command from the input.
    pub(super) fn next_request(&mut self) -> Option<Words> {
        if self.closing {
            return None;
        }
        let before = self.input.len();
        match self.parser.next(&mut self.input) {
            Ok(Some(request)) => {
                self.last_bytes = self.partial + before - self.input.len();
                self.partial = 0;
                Some(request)
            }
            Ok(None) => {
                // Arguments that are too long are skipped, so the parser never keeps more than a whole command.
                let partial = (self.partial + before - self.input.len()) as u64;
                let partial = partial.min(Limits::default().request_bytes_max);
                self.partial = usize::try_from(partial).unwrap_or(usize::MAX);
                self.unparsed = false;
                // All commands before the end of the stream are taken.
                self.closing = self.ended;
                if self.has_large_input
                    && self.parser.wanted().max(self.input.len()) <= SCARCE_BYTES
                {
                    self.input = BytesMut::from(&self.input[..]);
                    self.has_large_input = false;
                }
                None
            }
            Err(error) => {
                let error = self.parser.explain(&error);
                self.answer(Reply::Error(format!("ERR {error}")));
                self.complaint = Some(error);
                self.closing = true;
                None
            }
        }
    }

    /// Notes the arrival of a command.
    pub(crate) fn begin(&mut self, words: &[Bytes], now: Time) {
        fn start(word: &Bytes) -> &[u8] {
            &word[..word.len().min(COMMAND_BYTES_MAX)]
        }
        self.active = now;
        self.resume_writes_if_idle(now);
        self.last_overhead = size_of_val(words);
        self.last_command.clear();
        self.last_command.extend_from_slice(start(&words[0]));
        if words.len() > 1 && has_subcommands(&words[0]) {
            self.last_command.push(b'|');
            self.last_command.extend_from_slice(start(&words[1]));
        }
        self.replies.begin(words, now);
    }

    /// Notes that the next command waits for as long as the client wants.
    pub(super) const fn exempt_from_slowlog(&mut self) {
        self.replies.exempt_from_slowlog();
    }

    /// Notes the kind of the next command.
    pub(super) const fn set_subject(&mut self, subject: Subject) {
        self.replies.set_subject(subject);
    }

    /// Notes that an awaited reply is an error of the cluster, which no script has made.
    pub(super) fn set_failed(&mut self, slot: Slot) {
        self.replies.set_failed(slot);
    }

    /// Returns the events for the history that the port has not collected yet.
    pub(super) const fn events(&mut self) -> &mut Vec<Event> {
        &mut self.replies.events
    }

    /// Returns the address at which the client is connected.
    pub(super) fn local_address(&self) -> Option<SocketAddr> {
        self.stream.socket().local_addr().ok()
    }

    /// Closes the connection. The client that asked for it receives its replies.
    pub(super) fn kill(&mut self, is_own: bool) {
        self.closing = true;
        if !is_own {
            self.held = None;
            self.input = BytesMut::new();
            self.partial = 0;
            self.output = Output::default();
            self.cut = None;
            self.replies.clear();
        }
    }

    /// Returns the vector of a parsed command to the parser, which uses it again.
    pub(super) fn give_back(&mut self, arguments: Vec<Bytes>) {
        self.parser.give_back(arguments);
    }

    /// Adds the reply to a command that is already executed, after the pending ones.
    pub(crate) fn answer(&mut self, reply: Reply) {
        self.replies.push(reply);
        self.encode();
    }

    /// Adds the reply to a command that has waited until all earlier replies were encoded.
    pub(super) fn answer_repeating(&mut self, array: &Repeating) {
        self.replies.skip();
        self.output.push_repeating(array, self.protocol);
    }

    /// Encodes finished replies up to the limit of the output buffer; the rest follows as it is written.
    fn encode(&mut self) {
        let encoded_max = self.share.clamp(SCARCE_BYTES, OUTPUT_BYTES_MAX);
        while self.output.bytes() < encoded_max
            && let Some(reply) = self.replies.pop()
        {
            self.output.push(&reply, self.protocol);
        }
    }

    /// Whether there is output to write, or the connection is complete and must close.
    pub(super) fn wants_write(&self) -> bool {
        self.output.bytes() > 0 || self.stream.has_unsent() || self.is_complete()
    }

    fn is_complete(&self) -> bool {
        self.closing && self.replies.is_empty() && self.held.is_none()
    }

    /// Writes pending output; returns false if the client is gone or the connection is complete.
    pub(crate) fn write(&mut self, now: Time) -> bool {
        while self.output.bytes() > 0 {
            match self.output.write(&mut self.stream) {
                Ok(0) => return false,
                Ok(_) => {
                    self.unread = None;
                    self.active = now;
                    self.encode();
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.unread.get_or_insert(now);
                    return true;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return false,
            }
        }
        match self.stream.flush() {
            Ok(()) => {
                self.unread = None;
                self.note_output_sent();
                !self.is_complete() || self.lets_read()
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.unread.get_or_insert(now);
                true
            }
            Err(_) => false,
        }
    }

    /// After a final error: ends the output, and returns whether the client may still be reading.
    fn lets_read(&mut self) -> bool {
        if self.cut.is_none() || self.ended {
            return false;
        }
        self.stream.say_goodbye();
        let _ = self.stream.socket().shutdown(Shutdown::Write);
        true
    }
}
