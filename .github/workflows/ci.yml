# The checks of each change are in .ci/run, so that they can be run anywhere. .ci/nightly has the long ones.
name: ci
on:
  push:
    branches: [main]
  pull_request:

jobs:
  run:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          # The released versions are commits in the history; .ci/run compares with them.
          fetch-depth: 0
      - run: rustup toolchain install stable --profile minimal --component clippy,rustfmt --target thumbv7em-none-eabihf
      # As root: it installs tools, and makes network namespaces.
      - run: sudo -E env "PATH=$PATH" "HOME=$HOME" .ci/run

  # No test has run there yet: README.md says so.
  macos:
    runs-on: macos-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: cargo build --workspace --locked
