name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The packages need a C library that is at least as new as the image's.
    container:
      image: rust:1.95.0-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Check that the tag names this version
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: cargo xtask dist
      - name: Install the package, and run a node from it
        run: |
          apt-get update -qq
          apt-get install -qq -y ./target/packages/*.deb
          sqlrep init --address 127.0.0.1
          runuser -u sqlrep -- sqlrep node --config /etc/sqlrep/sqlrep.toml &
          timeout 60 sh -c 'until sqlrep shell -c "CREATE TABLE t (x)"; do sleep 1; done'
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/packages/sqlrep*

  # A maintainer reviews the draft and publishes it.
  draft:
    needs: packages
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          merge-multiple: true
      - run: sha256sum sqlrep* > SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "" sqlrep* SHA256SUMS
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
