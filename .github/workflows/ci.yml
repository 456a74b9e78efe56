# The checks of each change are in .ci/run, so that they can be run anywhere. .ci/nightly has the long ones.
name: ci
on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-latest
    outputs:
      jobs: ${{ steps.list.outputs.jobs }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        shell: bash
        run: |
          jobs=$(.ci/run --list-jobs |
            jq --raw-input 'split(": ") | {name: .[0], steps: .[1]}' |
            jq --slurp --compact-output .)
          echo "jobs=$jobs" >>"$GITHUB_OUTPUT"

  run:
    name: ${{ matrix.job.name }}
    needs: list
    runs-on: ubuntu-latest
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        job: ${{ fromJSON(needs.list.outputs.jobs) }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The released versions are commits in the history; .ci/run compares with them.
          fetch-depth: 0
      - run: rustup toolchain install stable --profile minimal --component clippy,rustfmt --target thumbv7em-none-eabihf
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.job.name }}
          # Pull requests read the caches of `main`, and would only evict them with their own.
          save-if: ${{ github.ref == 'refs/heads/main' }}
      # In the user namespace of a test, root has no privileges on the folders of other users.
      - run: chmod o+x "$HOME"
      # As root: it installs tools, and makes network namespaces.
      - run: sudo -E env "PATH=$PATH" "HOME=$HOME" .ci/run --keep-going ${{ matrix.job.steps }}
      # The cache is pruned and saved without privileges.
      - run: sudo chown -R "$(id -u):$(id -g)" . "$HOME/.cargo"

  oldest-rust:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
      - uses: Swatinem/rust-cache@v2
      - run: .ci/platforms oldest

  # The settings are in .cargo/deny.toml. It is no step of .ci/run, because it downloads advisories.
  dependencies:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          rust-version: stable
          command-arguments: advisories licenses

  # No test has run there yet: README.md says so.
  macos:
    runs-on: macos-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: cargo build --workspace --locked
