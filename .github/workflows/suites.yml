name: Suites

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  suite:
    strategy:
      fail-fast: false
      matrix:
        # `cargo xtask tidy` checks that this list is complete.
        suite:
          - default
          - ci
          - blackbox
          - runbooks
          - upgrades
          - differential
          - conformance
          - ecosystem
          - chaos
          - simulator
          - components
          - sanitizer
          - features
          - load
          - migration
          - packaging
          - containers
          - containers-optional
          - kubernetes
          - arm64
    uses: ./.github/workflows/test.yml
    with:
      command: cargo xtask test ${{ matrix.suite }}

  advisories:
    uses: ./.github/workflows/test.yml
    with:
      command: cargo xtask advisories
