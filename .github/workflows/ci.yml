name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    if: github.event_name != 'schedule'
    strategy:
      fail-fast: false
      matrix:
        groups: [lint, quick, manual packages, slow]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # The deployment and packaging tests need namespaces, loop devices and cgroups.
    container: &debian
      image: rust:1.100-bookworm
      options: --privileged --cgroupns=host --init --volume /dev:/dev
    steps:
      - &checkout
        uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the tests build the previous release, and the linters need its files
      - &micromamba
        uses: mamba-org/setup-micromamba@v2
      - &prepare
        name: Prepare Git and Rust
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ strategy.job-index }}-${{ hashFiles('.ci/run') }} # it sets the compiler's options
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: .ci/run ./check ${{ matrix.groups }}
      # The cache would keep only parts of these directories.
      - run: rm -rf target/{clients,linters,previous-release,tools}
        shell: bash

  scheduled:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        # The part `capacity` needs more disk space than a hosted runner has.
        command:
          - cargo deny --locked check advisories
          - tests/scripts/long-runs --full rows
          - tests/scripts/long-runs --full seeds
          - tests/scripts/long-runs --full portable
          - tests/scripts/long-runs --full faults
          - tests/scripts/long-runs aging
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container: *debian
    steps:
      - *checkout
      - *micromamba
      - *prepare
      - run: .ci/run ${{ matrix.command }}
