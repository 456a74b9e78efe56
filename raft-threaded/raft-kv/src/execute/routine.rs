//! One run of a routine on an overlay.

use bytes::Bytes;

use super::{Runner, TimeLimits};
use crate::compute::commands;
use crate::compute::overlay::{Overlay, Stop, all_keys_beside_writes};
use crate::parse::{Batch, Item, Local, Parsed, ReplySize, Routine, Script, table};
use crate::resp::{REDIS_VERSION, Reply};
use crate::store::{KvQuery, Step};

/// Adds the keys that a routine names. It may use others, too.
pub(crate) fn declare_keys<'a>(routine: &'a Routine, keys: &mut Vec<&'a Bytes>) {
    match routine {
        Routine::Computed(computed) => keys.extend(computed.keys_read()),
        Routine::Command(words) => {
            let spec = table::find(words).into_iter();
            keys.extend(spec.flat_map(|spec| spec.keys_in(words)));
        }
        Routine::Stale(routine) => declare_keys(routine, keys),
        Routine::Script(Script::Run { keys: named, .. }) => keys.extend(named),
        Routine::Script(_) => {}
        Routine::Batch(batch) => {
            keys.extend(batch.watched.0.iter().map(|(key, _)| key));
            for item in &batch.items {
                match item {
                    Item::Step(step) => keys.extend(step.keys()),
                    Item::Routine(routine) => declare_keys(routine, keys),
                    Item::Local(_) | Item::Known(_) => {}
                }
            }
        }
    }
}

impl Runner {
    pub(super) fn execute(
        &mut self,
        routine: &Routine,
        limits: TimeLimits,
        state: &mut Overlay<'_>,
    ) -> Result<Reply, Stop> {
        match routine {
            Routine::Computed(computed) => computed.run(state),
            Routine::Command(words) => execute_command(parse(words, state), state),
            Routine::Stale(routine) => self.execute(routine, limits, state),
            Routine::Batch(batch) => self.execute_batch(batch, limits, state),
            Routine::Script(script) => self.scripts.run(script, limits, &mut self.until, state),
        }
    }

    fn execute_batch(
        &mut self,
        batch: &Batch,
        limits: TimeLimits,
        state: &mut Overlay<'_>,
    ) -> Result<Reply, Stop> {
        for (key, version) in &batch.watched.0 {
            if !state.is_unchanged(key, *version)? {
                return Ok(Reply::NullArray);
            }
        }
        // Plain commands are a routine only if they have joined the routines of their connection.
        let is_plain = |item: &Item| item.step().is_some_and(|step| !step.keys().is_empty());
        let has_joined = batch.items.iter().all(is_plain);
        let mut replies = Vec::with_capacity(batch.items.len());
        let mut size = ReplySize::default();
        // The places of replies that depend on all keys.
        let mut of_all_keys = Vec::new();
        for item in &batch.items {
            self.check_time()?;
            let reply = match item {
                Item::Step(Step::Read(_)) if size.refusal().is_some() => Reply::Null,
                Item::Step(step) if has_joined => state.log(step, replies.len())?,
                Item::Step(Step::Read(KvQuery::DbSize)) => {
                    state.log_size(replies.len());
                    Reply::Null
                }
                Item::Step(Step::Write(command)) => state.execute(command.clone())?,
                Item::Step(Step::Read(query)) => state.answer(query)?,
                Item::Routine(routine) => self.execute(routine, limits, state)?,
                Item::Known(reply) => reply.clone(),
                Item::Local(_) => unreachable!("local commands are answered before"),
            };
            size.add(&reply);
            // The command is executed, as in a transaction that is not computed.
            let reply = size.refusal().unwrap_or(reply);
            if state.end_command() {
                of_all_keys.push(replies.len());
            }
            replies.push(reply);
        }
        if state.has_written() {
            for place in of_all_keys {
                replies[place] = all_keys_beside_writes();
            }
        } else if !has_joined {
            // There will be no entry that gives these replies.
            for place in state.unlog() {
                replies[place] = state.answer(&KvQuery::DbSize)?;
            }
        }
        Ok(Reply::Array(replies))
    }
}

/// Parses a command of a script, or one that was valid at its node. Errors have the words that Redis has for scripts.
pub(super) fn parse(words: &[Bytes], state: &Overlay<'_>) -> Result<Parsed, String> {
    if words.is_empty() {
        return Err("ERR Please specify at least one argument for this redis lib call".to_string());
    }
    let parsed = table::find(words).and_then(|spec| match state.write_refusal() {
        // Some such commands are reads with certain arguments.
        Some(Reply::Error(refusal)) if spec.flags.contains(&"write") => Err(refusal),
        _ => spec.parse(&mut words.to_vec()),
    });
    parsed.map_err(|error| {
        if error.starts_with("ERR unknown command") {
            "ERR Unknown Redis command called from script".to_string()
        } else if error.starts_with("ERR wrong number of arguments") {
            "ERR Wrong number of args calling Redis command from script".to_string()
        } else {
            error
        }
    })
}

pub(super) fn execute_command(
    command: Result<Parsed, String>,
    state: &mut Overlay<'_>,
) -> Result<Reply, Stop> {
    Ok(match command {
        Err(error) => Reply::Error(error),
        Ok(Parsed::Write(command)) => state.execute(command)?,
        Ok(Parsed::Read(query)) => state.answer(&query)?,
        Ok(Parsed::Routine(Routine::Computed(computed))) => computed.run(state)?,
        Ok(Parsed::Local(Local::Ping(None))) => Reply::Simple("PONG"),
        Ok(Parsed::Local(Local::Ping(Some(text)) | Local::Echo(text))) => Reply::Bulk(text),
        Ok(Parsed::Local(Local::Time)) => commands::time(),
        // Scripts of libraries look for the version. The rest depends on the node.
        Ok(Parsed::Local(Local::Info(_))) => {
            Reply::verbatim(format!("# Server\r\nredis_version:{REDIS_VERSION}\r\n"))
        }
        Ok(Parsed::Local(Local::Select(0))) => Reply::OK,
        Ok(Parsed::Local(Local::Select(_))) => {
            Reply::Error("ERR DB index is out of range".to_string())
        }
        Ok(_) => Reply::Error("ERR This Redis command is not allowed from script".to_string()),
    })
}
