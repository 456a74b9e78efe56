#![no_main]
#![expect(missing_docs, reason = "it is a program for a fuzzer")]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| raft_fuzz::shared_wal(bytes));
