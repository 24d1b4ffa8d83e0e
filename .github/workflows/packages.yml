# Builds and tries the files of a release. `cargo xtask tidy` compares both matrices with
# xtask/src/targets.rs.
name: Packages

on: workflow_call

permissions:
  contents: read

jobs:
  packages:
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        include:
          - {target: x86_64-unknown-linux-gnu, runner: ubuntu-24.04}
          - {target: x86_64-unknown-linux-musl, runner: ubuntu-24.04}
          - {target: aarch64-unknown-linux-musl, runner: ubuntu-24.04-arm}
          - {target: aarch64-unknown-linux-gnu, runner: ubuntu-24.04-arm}
    container:
      # A binary for glibc needs a version that is at least as new as the image's.
      image: rust:1.100.1-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/install dist
      - run: cargo xtask dist --target ${{ matrix.target }}
      - name: Unpack the archive, and try its binary
        run: |
          tar -xzf target/packages/*.tar.gz --strip-components=1 -C /opt
          .cargo/without-cloud tests/platforms/smoke.py /opt/bin/sqlrep
      - name: Install the Debian package, and run a node from it
        if: endsWith(matrix.target, '-gnu')
        run: |
          apt-get update -qq
          apt-get install -qq -y ./target/packages/*.deb
          sqlrep init --address 127.0.0.1
          runuser -u sqlrep -- sqlrep node --config /etc/sqlrep/sqlrep.toml &
          timeout 60 sh -c 'until sqlrep shell -c "CREATE TABLE t (x)"; do sleep 1; done'
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.target }}
          path: target/packages/sqlrep*

  images:
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        include:
          - {target: x86_64-unknown-linux-musl, runner: ubuntu-24.04}
          - {target: aarch64-unknown-linux-musl, runner: ubuntu-24.04-arm}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: docker build -f deploy/Dockerfile -t sqlrep:local .
      - name: Run a node from the image
        run: |
          docker run --detach --name node --env SQLREP_ALLOW_UNAUTHENTICATED=true sqlrep:local
          trap 'docker logs node' EXIT
          timeout 60 sh -c \
            'until docker exec node /sqlrep shell -c "CREATE TABLE t (x)"; do sleep 1; done'
      - name: Save the image for docker load
        shell: bash # Sets pipefail.
        run: |
          version=$(grep -m1 '^version = ' Cargo.toml | cut -d'"' -f2)
          docker tag sqlrep:local "sqlrep:$version"
          docker save "sqlrep:$version" | gzip > "sqlrep-$version-image-$(uname -m).tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ matrix.target }}
          path: sqlrep-*.tar.gz
