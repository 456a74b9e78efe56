//! Errors of passwords and secrets.

use std::io;
use std::path::PathBuf;

/// Reasons why a file or a text provides no password or secret.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CredentialError {
    /// The file cannot be read, or has other content. The latter is [`io::ErrorKind::InvalidData`].
    #[error("cannot read the {what} in {file}: {error}", file = file.display())]
    Unreadable {
        /// The word for the expected content.
        what: &'static str,
        /// The file.
        file: PathBuf,
        /// The error of the operating system, or the cause.
        error: io::Error,
    },
    /// The first line of the file is empty.
    #[error("the first line of {file} is empty, expected a password", file = file.display())]
    NoPassword {
        /// The file.
        file: PathBuf,
    },
    /// The password is empty, or only white space.
    #[error("the password is empty or blank: check the variable or setting that it comes from")]
    EmptyPassword,
    /// The text is not 32 random bytes in hexadecimal.
    #[error(
        "expected 64 random hexadecimal digits, found {found}; `raft-kv secret FILE` or \
         `openssl rand -hex 32` creates a secret"
    )]
    InvalidSecret {
        /// A description that does not reveal the text.
        found: String,
    },
}
