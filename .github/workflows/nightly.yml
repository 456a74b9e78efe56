# The long checks of .ci/nightly. Each section is a job, because together they take longer than one job may.
name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

jobs:
  list:
    runs-on: ubuntu-latest
    outputs:
      sections: ${{ steps.list.outputs.sections }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        shell: bash
        run: |
          sections=$(.ci/nightly --list | cut -d' ' -f1 | jq --raw-input . | jq --slurp --compact-output .)
          echo "sections=$sections" >>"$GITHUB_OUTPUT"

  section:
    needs: list
    runs-on: ubuntu-latest
    # .ci/nightly ends a section after an hour, and then prints its table.
    timeout-minutes: 75
    strategy:
      fail-fast: false
      matrix:
        section: ${{ fromJSON(needs.list.outputs.sections) }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The released versions are commits in the history.
          fetch-depth: 0
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      # Kubernetes comes from conda-forge.
      - if: matrix.section == 'kubernetes'
        uses: mamba-org/setup-micromamba@v2
      - run: rustup toolchain install stable --profile minimal --component clippy,rustfmt
      # In the user namespace of a test, root has no privileges on the folders of other users.
      - run: chmod o+x "$HOME"
      # As root: it installs tools, and makes network namespaces.
      - run: sudo -E env "PATH=$PATH" "HOME=$HOME" .ci/nightly "${{ matrix.section }}"
      # The input with which a fuzzer has failed.
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: fuzz-artifacts-${{ strategy.job-index }}
          path: fuzz/artifacts
          if-no-files-found: ignore
