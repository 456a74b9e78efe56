//! Files with passwords, keys and certificates, as editors, `cat` and `openssl` leave them.

#![cfg(feature = "tls")]

use std::fs;
use std::path::Path;

use raft_threaded::{Password, TlsOptions};

use crate::support::sizes::sized;
use crate::support::{Authority, lacks_programs, password_in, shell, start_with_tls};

#[test]
fn debug_output_hides_the_password() {
    let password = Some(Password::from_secret("sesame").unwrap());
    assert!(!format!("{password:?}").contains("sesame"));
}

/// Regression: a comment, or a line with one space, let anybody in who tried it.
#[test]
fn only_lines_that_are_meant_as_passwords_are_accepted() {
    for text in [
        "sesame\n \n\t\n\u{a0}\n\u{200b}\n",
        "sesame\r\n\u{1a}",
        "sesame\r\u{feff}\r",
        "# the password\nsesame\n  # old\n#\n// note\n; note\n",
        "```\nsesame\n```\n~\n-----\n>>>>>>> main\n",
    ] {
        assert_eq!(
            password_in(text).ok(),
            Some(Password::from_secret("sesame").unwrap()),
            "{text:?}"
        );
    }
    let joined = password_in("\u{feff}new\n\u{feff}old\n").unwrap();
    assert_eq!(Ok(joined), password_in("new\nold"));
    for line in [
        "#x7!",
        "a=1",
        "c2VzYW1l==",
        "a=\"b",
        " a\tb ",
        "!@#$",
        "//x",
    ] {
        assert_eq!(
            password_in(line).ok(),
            Some(Password::from_secret(line).unwrap()),
            "{line:?}"
        );
    }
}

#[test]
fn a_wrong_password_file_is_refused_without_showing_it() {
    for (text, cause) in [
        (" \nsesame", "is empty"),
        ("# sesame\n", "only comments"),
        ("a\r\nsesame\u{feff}b", "line 2 has a zero byte or"),
        ("a\ns\0e\0", "line 2 has a zero byte or"),
        ("-----BEGIN PRIVATE KEY-----\nsesame", "key or certificate"),
        ("data=\"sesame\"", "a setting"),
        ("port 6379\nrequirepass sesame", "line 2 has a setting"),
    ] {
        let said = password_in(text).unwrap_err();
        assert!(said.contains(cause) && !said.contains("sesame"), "{said}");
    }
}

#[test]
fn a_password_that_was_appended_in_another_encoding_is_not_lost_silently() {
    let said = password_in(b"\xff\xfea\0\r\0\n\0sesame\r\n").unwrap_err();
    assert!(said.contains("mixed encodings"), "{said}");
}

/// Returns the files of a node, and the certificate of another authority.
fn files(folder: &Path) -> (TlsOptions, String) {
    let tls = Authority::new(folder, "ca").certify(&folder.join("node"), &["raft-node-1"]);
    let other = Authority::new(folder, "other").file;
    (tls, fs::read_to_string(other).unwrap())
}

/// Returns a text as different editors save it.
fn forms(pem: &str) -> [Vec<u8>; 9] {
    let marked = format!("\u{feff}{pem}");
    [
        pem.replace('\n', "\r\n").into_bytes(),
        pem.replace('\n', "\r").into_bytes(),
        pem.replace('\n', " \n").into_bytes(),
        pem.replace('\n', " ").into_bytes(),
        pem.trim_end().into(),
        [b"subject=caf\xe9\n--------\n", pem.as_bytes()].concat(),
        format!("    {}", pem.replace('\n', "\n  \u{a0}\t")).into_bytes(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        marked.into_bytes(),
    ]
}

/// Regression: the second authority was dropped after a missing newline or a byte-order mark.
#[test]
fn joined_files_are_read_in_any_form() {
    let folder = tempfile::tempdir().unwrap();
    let (mut tls, other) = files(folder.path());
    let read = |file: &Path| forms(&fs::read_to_string(file).unwrap());
    let (ca, certificate, key) = (read(&tls.ca), read(&tls.certificate), read(&tls.key));
    tls.key.clone_from(&tls.certificate);
    for (first, other) in forms(&other).iter().enumerate() {
        for second in [first, (first + 1) % ca.len()] {
            fs::write(&tls.ca, [&other[..], &ca[second]].concat()).unwrap();
            fs::write(&tls.key, [&key[first][..], &certificate[second]].concat()).unwrap();
            assert_eq!(start_with_tls(&tls), Ok(()), "forms {first} and {second}");
        }
    }
}

#[test]
fn an_incomplete_or_disabled_authority_is_neither_dropped_silently_nor_trusted() {
    let folder = tempfile::tempdir().unwrap();
    let (tls, other) = files(folder.path());
    let ca = fs::read_to_string(&tls.ca).unwrap();
    let commented = format!("# {}", ca.replace('\n', "\n# "));
    for (text, cause) in [
        (format!("{}\n{other}", &ca[..200]), "block 1 is cut off"),
        (format!("{other}{}", &ca[..200]), "block 2 is cut off"),
        (format!("{other}{}", &ca[200..]), "block 2 is cut off"),
        (format!("{}{other}", &ca[1..]), "block 1 is cut off"),
        (format!("{other};{ca}"), "block 2 is cut off"),
        (other.clone() + &ca.replace("-----", "—"), "block 2"),
        (other.clone() + &ca.replacen("MII", "M*I", 1), "damaged"),
        (other.clone() + &commented, "no authority in"),
    ] {
        fs::write(&tls.ca, &text).unwrap();
        let said = start_with_tls(&tls).unwrap_err();
        assert!(said.contains(cause), "{text}: {said}");
    }
}

properties! {
    /// A file may be read while it is being written, or have been edited by mistake.
    fn damaged_files_are_read_or_refused(index: usize, byte: u8, cuts: bool, is_key: bool) -> bool {
        // Each input starts a server, so the short size takes a sample.
        if !index.is_multiple_of(sized(8, 1)) {
            return true;
        }
        let folder = tempfile::tempdir().unwrap();
        let (tls, _) = files(folder.path());
        let file = if is_key { &tls.key } else { &tls.certificate };
        let mut bytes = fs::read(file).unwrap().trim_ascii_end().to_vec();
        let index = index % bytes.len();
        bytes[index] = byte;
        if cuts {
            bytes.truncate(index);
        }
        fs::write(file, bytes).unwrap();
        start_with_tls(&tls).is_err_and(|said| said.contains(": expected ")) || !cuts
    }
}

/// Regression: these files got errors such as "no items found", or were skipped.
#[test]
fn other_formats_are_named_and_the_suggested_command_converts_them() {
    if lacks_programs(&["openssl"]) {
        return;
    }
    let pkcs12 = "openssl pkcs12 -export -in node.crt -inkey node.key -passout pass:abcd";
    let pkcs7 = "openssl crl2pkcs7 -nocrl -certfile node.crt";
    let locked = |kind| format!("openssl {kind} -in node.key -aes256 -passout pass:abcd");
    let folder = tempfile::tempdir().unwrap();
    let (folder, (right, _)) = (folder.path(), files(folder.path()));
    for (is_key, make, form) in [
        (true, locked("ec").as_str(), "passphrase"),
        (true, locked("pkey").as_str(), "passphrase"),
        (true, "openssl ec -in node.key -outform DER", "DER"),
        (true, pkcs12, "PKCS#12"),
        (false, pkcs12, "PKCS#12"),
        (false, pkcs7, "PKCS#7"),
        (false, "openssl x509 -in node.crt -outform DER", "DER"),
        (false, "openssl x509 -in node.crt -trustout", "TRUSTED"),
    ] {
        let with = |name: &str| {
            let mut tls = right.clone();
            *(if is_key {
                &mut tls.key
            } else {
                &mut tls.certificate
            }) = folder.join(name);
            start_with_tls(&tls)
        };
        assert!(shell(folder, &format!("{make} >FILE")));
        let said = with("FILE").unwrap_err();
        assert!(said.contains(form), "{make}: {said}");
        let mut command = said.split('`').nth(1).unwrap().to_string();
        if make.contains("-passout") {
            command += " -passin pass:abcd";
        }
        assert!(shell(folder, &command), "{command}");
        assert_eq!(with("NEW"), Ok(()), "{command}");
    }
}

#[test]
fn keys_that_cannot_be_used_are_refused_with_the_cause() {
    if lacks_programs(&["openssl"]) {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (mut tls, _) = files(folder.path());
    tls.key = folder.path().join("FILE");
    for (make, cause) in [
        ("cat node.key node.key", "found 2"),
        ("cat node.crt", "found none"),
        ("sed s/PRIVATE/OPENSSH\\ PRIVATE/ node.key", "OpenSSH"),
        ("openssl ecparam -genkey -name secp521r1", "curve"),
        ("openssl genrsa 1024", "2048"),
        (
            "openssl ecparam -genkey -name prime256v1",
            "first certificate",
        ),
    ] {
        assert!(shell(folder.path(), &format!("{make} >FILE")));
        let said = start_with_tls(&tls).unwrap_err();
        assert!(said.contains(cause), "{make}: {said}");
    }
}
