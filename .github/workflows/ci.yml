# Every check is in .ci/run or scripts/nightly, which also run locally.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * *"

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: ${{ github.event_name == 'schedule' && 350 || 120 }}
    # The scripts install Debian's packages, and some tests create namespaces and mounts.
    container:
      # Pinned, because each release of Rust adds lints.
      image: rust:1.100.1-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The steps `upgrade` and `api` build the released commit.
          fetch-depth: 0
      # The container runs as root, but the runner's user owns the checkout.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # For the prebuilt RocksDB and the linters.
      - uses: mamba-org/setup-micromamba@v3
      - run: rustup component add clippy rustfmt
      # Debian 12 has only 3.8.0, which is not fit for production. scripts/checks/systemd upgrades from the older release.
      - name: Install ZooKeeper
        shell: bash
        run: |
          cd "$RUNNER_TEMP"
          for pair in ZOOKEEPER_HOME=3.9.6 ZOOKEEPER_OLD_HOME=3.9.5; do
            name="zookeeper-${pair#*=}"
            url="https://archive.apache.org/dist/zookeeper/$name/apache-$name-bin.tar.gz"
            curl -fsSL --retry 5 -o zookeeper.tar.gz "$url"
            curl -fsSL --retry 5 -o zookeeper.sha512 "$url.sha512"
            sum="$(grep -Eiom1 '[0-9a-f]{128}' zookeeper.sha512)"
            sha512sum --check --strict <<<"$sum  zookeeper.tar.gz"
            mkdir "$name"
            tar -xf zookeeper.tar.gz -C "$name" --strip-components 1
            echo "${pair%=*}=$PWD/$name" >>"$GITHUB_ENV"
          done
      - if: github.event_name != 'schedule'
        run: .ci/run
      - if: github.event_name == 'schedule'
        run: scripts/nightly --daily
        env:
          # The default size needs more disk than a hosted runner promises.
          BEQUEST_SQLITE_MIB: 256
