//! `SELECT`: the store has one database, 0.
//!
//! Many clients ignore the error for another database. Their commands must not reach database 0, where they would
//! overwrite the data of others, so they are refused until the client selects 0.

use crate::kv::resp::Reply;

use crate::kv::parse::table::{Local, Parsed};

const OUT_OF_RANGE: &str = "ERR DB index is out of range: there is only 0";

/// The selected database of a connection.
#[derive(Debug, Default)]
pub(crate) struct Database(i64);

impl Database {
    /// Executes `SELECT`.
    pub(crate) fn select(&mut self, number: i64) -> Reply {
        self.0 = number;
        if number == 0 {
            return Reply::OK;
        }
        Reply::Error(OUT_OF_RANGE.to_string())
    }

    /// Refuses `SELECT` of another database in a transaction, which then does not execute anything: the commands after
    /// it are already queued when it would take effect.
    pub(crate) fn check_queued(parsed: &Parsed) -> Result<(), String> {
        if let Parsed::Local(Local::Select(number)) = parsed
            && *number != 0
        {
            return Err(OUT_OF_RANGE.to_string());
        }
        Ok(())
    }

    /// Returns an error for a command that needs the data of another database.
    pub(crate) fn check(&self, parsed: &Parsed) -> Result<(), String> {
        let needs_data = match parsed {
            Parsed::Write(_)
            | Parsed::Once(..)
            | Parsed::Read(_)
            | Parsed::StaleRead(_)
            | Parsed::Watch(_)
            | Parsed::Program(_) => true,
            Parsed::Session
            | Parsed::Exec
            | Parsed::Wait(_)
            | Parsed::Admin(_)
            | Parsed::Local(_) => false,
        };
        let number = self.0;
        if number == 0 || !needs_data {
            return Ok(());
        }
        Err(format!(
            "ERR this connection selected database {number}, but there is only 0: nothing is read or written until \
             SELECT 0; set the client's database to 0"
        ))
    }
}
