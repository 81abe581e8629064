name: CI

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The tests unpack packages of Debian 12. They mount disks and start a Docker engine, which needs
    # privileges and a folder that is not on the container's overlay.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --volume /tmp
    steps:
      # The tests of upgrades build earlier releases from their commits.
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version-file: integration/references/etcd-3.7/go.mod
          cache: false
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/ccache
            ~/.cache/etcdd-tools
          key: tools-${{ hashFiles('integration/setup', 'packaging/setup', 'Cargo.lock') }}
      - name: Prepare the machine
        run: |
          apt-get update -qq
          apt-get install -qq -y python3-pip python3-venv
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
