//! The name and version of a client's library, which `CLIENT SETINFO` sets and `CLIENT LIST` shows.

use bytes::Bytes;

use crate::parse::table::{is, shown, wrong_arity};
use crate::resp::Reply;

/// The length that is kept of a library's name or version.
const LIBRARY_BYTES_MAX: usize = 256;

/// The library of a client, as it was sent with `CLIENT SETINFO`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Library {
    pub(crate) name: Bytes,
    pub(crate) version: Bytes,
}

impl Library {
    /// Executes `CLIENT SETINFO`.
    pub(crate) fn set_info(&mut self, words: &[Bytes]) -> Result<Reply, String> {
        let [option, value] = words else {
            return Err(wrong_arity("client|setinfo"));
        };
        let field = if is(option, "LIB-NAME") {
            &mut self.name
        } else if is(option, "LIB-VER") {
            &mut self.version
        } else {
            let option = shown(option);
            return Err(format!("ERR Unrecognized option '{option}'"));
        };
        if !value.iter().all(u8::is_ascii_graphic) {
            let option = shown(option).to_lowercase();
            return Err(format!(
                "ERR {option} cannot contain spaces, newlines or special characters."
            ));
        }
        *field = Bytes::copy_from_slice(&value[..value.len().min(LIBRARY_BYTES_MAX)]);
        Ok(Reply::OK)
    }
}
