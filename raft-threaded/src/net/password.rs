//! Passwords of clients, given by the program or in a file that may change.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fmt, io};

use bytes::Bytes;
use subtle::{Choice, ConstantTimeEq};
use tracing::warn;

use crate::error::credentials::CredentialError;
use crate::mutex::lock;
use crate::net::watched_file::{Reloaded, Source};
use crate::text::{number, read_text, trimmed};

/// The password that clients must send before any other command. A file may contain several, so that clients can change
/// to a new one while others still use the old one.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(Passwords);

#[derive(Clone)]
enum Passwords {
    Given(Arc<[Bytes]>),
    File(Arc<Reloaded<PasswordFile>>),
}

struct PasswordFile {
    path: PathBuf,
    /// The secrets of nodes that use this file, which no change may make a password.
    secrets: Mutex<Vec<String>>,
}

impl Password {
    /// Returns a password of any bytes.
    ///
    /// ```
    /// use raft_threaded::Password;
    ///
    /// assert!(Password::from_secret("open sesame").is_ok());
    /// assert!(Password::from_secret("").is_err());
    /// ```
    ///
    /// # Errors
    ///
    /// If the secret is empty or only white space, for example because a variable is not set.
    pub fn from_secret(secret: impl Into<Bytes>) -> Result<Self, CredentialError> {
        let secret = secret.into();
        if secret.trim_ascii().is_empty() {
            return Err(CredentialError::EmptyPassword);
        }
        Ok(Self(Passwords::Given([secret].into())))
    }

    /// Reads a text file in which each line is a password. Servers accept all of them, and clients send the first. A
    /// changed file is used within about a second. While it is invalid, the previous passwords stay in use.
    ///
    /// # Errors
    ///
    /// If the file cannot be read, its first line is blank, or it holds settings, a key, or only comments (`# …`).
    pub fn from_file(file: impl Into<PathBuf>) -> Result<Self, CredentialError> {
        let file = Reloaded::new(PasswordFile {
            path: file.into(),
            secrets: Mutex::default(),
        })?;
        Ok(Self(Passwords::File(file)))
    }

    /// Returns the password that clients send.
    #[must_use]
    pub fn first(&self) -> Bytes {
        self.0.all()[0].clone()
    }

    /// Returns how many passwords are valid.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.all().len()
    }

    /// Returns how often the valid passwords were replaced.
    #[must_use]
    pub fn changes(&self) -> u64 {
        match &self.0 {
            Passwords::Given(_) => 0,
            Passwords::File(file) => file.changes(),
        }
    }

    /// Returns why the changed file is not used, if there is one.
    pub(crate) fn unused(&self) -> Option<String> {
        match &self.0 {
            Passwords::Given(_) => None,
            Passwords::File(file) => file.unused().map(|unused| unused.error),
        }
    }

    /// Keeps changes of the file from making a secret a password. Returns false if it is one already.
    pub(crate) fn exclude(&self, secret: &str) -> bool {
        if let Passwords::File(file) = &self.0 {
            let mut secrets = lock(&file.source().secrets);
            if !secrets.iter().any(|known| known == secret) {
                secrets.push(secret.to_string());
            }
        }
        !has_secret(&self.0.all(), secret)
    }

    /// Compares in constant time, so that the duration reveals nothing.
    #[must_use]
    pub fn is(&self, shown: &[u8]) -> bool {
        let all = self.0.all();
        let equal = all.iter().map(|password| password.ct_eq(shown));
        equal.fold(Choice::from(0), |any, equal| any | equal).into()
    }
}

/// Hides the password, so that it does not appear in logs.
impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(…)")
    }
}

impl Passwords {
    /// Returns all valid passwords, at least one.
    fn all(&self) -> Arc<[Bytes]> {
        match self {
            Self::Given(passwords) => Arc::clone(passwords),
            Self::File(file) => file.get(),
        }
    }
}

impl PartialEq for Passwords {
    fn eq(&self, other: &Self) -> bool {
        self.all() == other.all()
    }
}

impl Eq for Passwords {}

impl Source for PasswordFile {
    type Value = Arc<[Bytes]>;
    type Error = CredentialError;

    const NAME: &'static str = "passwords";

    fn files(&self) -> Vec<&Path> {
        vec![&self.path]
    }

    fn read(&self) -> Result<Arc<[Bytes]>, CredentialError> {
        let file = || self.path.clone();
        let unreadable = |error| CredentialError::Unreadable {
            what: "password",
            file: file(),
            error,
        };
        let invalid = |text: String| unreadable(io::Error::new(io::ErrorKind::InvalidData, text));
        let text = read_text(&self.path).map_err(unreadable)?;
        let text = text.replace("\r\n", "\n");
        let name = self.path.display();
        let mut passwords = Vec::new();
        for (number, line) in (1..).zip(text.split(['\r', '\n'])) {
            // `cat` leaves the byte-order mark of each file that it joins.
            let line = line.trim_matches('\u{feff}');
            let visible = trimmed(line.trim_matches(char::is_control));
            if visible.is_empty() && number == 1 {
                return Err(CredentialError::NoPassword { file: file() });
            } else if let Some(found) = mistake(line).filter(|_| !visible.is_empty()) {
                return Err(invalid(format!("line {number} has {found}")));
            } else if is_comment(visible) {
                warn!("line {number} of {name} is a comment, and is not accepted as a password");
            } else if !visible.is_empty() {
                if visible.starts_with('#') {
                    warn!("line {number} of {name} is a password; a comment has a space after #");
                }
                passwords.push(Bytes::from(line.to_string()));
            }
        }
        if passwords.is_empty() {
            return Err(invalid("it has only comments".to_string()));
        }
        let secrets = lock(&self.secrets);
        if secrets.iter().any(|secret| has_secret(&passwords, secret)) {
            return Err(invalid("it has the secret of the nodes".to_string()));
        }
        Ok(passwords.into())
    }
}

/// Returns whether one of the passwords is a secret in any of its spellings.
fn has_secret(passwords: &[Bytes], secret: &str) -> bool {
    let mut texts = passwords.iter().map(|password| password.trim_ascii());
    texts.any(|text| text.eq_ignore_ascii_case(secret.as_bytes()))
}

/// Returns whether the first word of a line consists of the signs of comments, rules or merge conflicts.
fn is_comment(line: &str) -> bool {
    let word = line.split_whitespace().next();
    word.is_some_and(|word| word.chars().all(|c| "#;/-=<>|~`".contains(c)))
}

/// Describes what shows that a line was not meant as a password, without revealing the line.
fn mistake(line: &str) -> Option<&'static str> {
    let is_setting = line.split_once('=').is_some_and(|(name, value)| {
        let is_name = |c: char| c.is_ascii_lowercase() || "_-".contains(c);
        let has_quotes = value.starts_with('"') && value.ends_with('"');
        let is_value =
            value.starts_with(" \"") || value.strip_prefix(' ').and_then(number::<u64>).is_some();
        name.trim().chars().all(is_name) && (has_quotes || is_value)
    });
    if line.contains("-----BEGIN ") {
        Some("the start of a key or certificate: give a file with passwords only")
    } else if is_setting || line.starts_with("requirepass ") {
        Some("a setting: give a file with passwords only")
    } else if line.contains(['\0', '\u{feff}']) {
        Some("a zero byte or a byte-order mark inside: type it again")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a variable that was not set opened the port to everybody.
    #[test]
    fn a_blank_secret_is_an_error() {
        for secret in ["", " ", "\r\n"] {
            assert!(matches!(
                Password::from_secret(secret),
                Err(CredentialError::EmptyPassword)
            ));
        }
        assert!(Password::from_secret(" a ").unwrap().is(b" a "));
    }

    /// Regression: a running node took its secret for a new password, and did not start again.
    #[test]
    fn a_changed_file_with_the_secret_is_not_used() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "sesame").unwrap();
        let password = Password::from_file(file.path()).unwrap();
        assert!(password.exclude("c0ffee") && !password.exclude("SESAME"));
        std::fs::write(file.path(), "other\nC0FFEE \n").unwrap();
        let Passwords::File(watched) = &password.0 else {
            panic!("expected a file");
        };
        watched.refresh();
        assert!(password.is(b"sesame") && !password.is(b"C0FFEE "));
        assert!(password.unused().unwrap().contains("has the secret"));
    }

    /// Regression: a node accepted only one password, so clients and nodes had to change it in the same moment.
    #[test]
    fn each_line_of_a_password_file_is_accepted() {
        for (text, passwords) in [
            ("sesame", &["sesame"][..]),
            (" open sesame \n", &[" open sesame "]),
            ("new\nold\n", &["new", "old"]),
            ("\u{feff}new\r\n\r\nold\r\n", &["new", "old"]),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), text).unwrap();
            let password = Password::from_file(file.path()).unwrap();
            assert_eq!(password.first(), passwords[0]);
            assert!(passwords.iter().all(|shown| password.is(shown.as_bytes())));
            for wrong in ["", "ne", "newer", "new\nold", "sesame "] {
                assert!(!password.is(wrong.as_bytes()), "{text:?}: {wrong:?}");
            }
        }
        for text in ["", "\n", "\nold"] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), text).unwrap();
            let said = Password::from_file(file.path()).unwrap_err().to_string();
            assert!(said.ends_with("is empty, expected a password"), "{said}");
        }
    }
}
