#!/usr/bin/env bash
# Builds all targets with coverage instrumentation into $OUT, next to their corpora, as OSS-Fuzz expects. Needs a C++
# compiler and any Rust toolchain, but not cargo-fuzz. Flags in $RUSTFLAGS, such as for a sanitizer, are added.
set -euo pipefail
cd "$(dirname "$0")"
: "${OUT:=target/out}"
mkdir -p "$OUT"

coverage="-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4"
coverage+=" -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table"
coverage+=" -Cllvm-args=-sanitizer-coverage-trace-compares"
targets=()
for corpus in corpus/*/; do
    targets+=(--bin "$(basename "$corpus")")
done
# With an explicit target, build scripts and procedural macros are built without these flags.
host=$(rustc -vV | sed -n 's/^host: //p')
RUSTFLAGS="${RUSTFLAGS:-} --cfg fuzzing -Cdebug-assertions $coverage" \
    cargo build --release --locked --features servers "${targets[@]}" --target "$host" --target-dir "${CARGO_TARGET_DIR:-target}"

for corpus in corpus/*/; do
    target=$(basename "$corpus")
    cp "${CARGO_TARGET_DIR:-target}/$host/release/$target" "$OUT/"
    mkdir -p "$OUT/corpus/$target"
    cp "$corpus"* "$OUT/corpus/$target/"
done
