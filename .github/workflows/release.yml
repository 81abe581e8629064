name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  suites:
    uses: ./.github/workflows/suites.yml

  build:
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version-file: integration/clients/go/go.mod
          cache: false
      - name: Check that the tag is the release in Cargo.toml
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Build the archives, the image and the packages
        run: |
          rustup default 1.100
          cargo xtask dist
          cargo xtask image
          cargo xtask packages
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.arch }}
          if-no-files-found: error
          path: |
            target/dist/etcdd*.deb
            target/dist/etcdd*.rpm
            target/dist/etcdd*.tar
            target/dist/etcdd*.tar.gz

  draft:
    needs: [build, suites]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - name: Draft the release
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum etcdd* > SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes etcdd* SHA256SUMS
