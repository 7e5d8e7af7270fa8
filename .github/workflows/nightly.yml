name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  nightly:
    strategy:
      fail-fast: false
      matrix: # a job may run for six hours at most
        only: [sim, planted, fuzz platforms frameworks counts, bank growth limits network mixed soak, indexes public queues, bookings applications]
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
          fetch-depth: 0 # the previous release is built from history
      - uses: actions/setup-python@a309ff8b426b58ec0e2a45f0f869d46889d02405 # v6.2.0
        with:
          python-version: "3.11"
      - run: sudo apt-get update && sudo apt-get install --yes redis-server valgrind
      - name: make nightly, as root for the network faults
        run: sudo env "PATH=$PATH" "HOME=$HOME" make nightly "ONLY=$ONLY"
        env:
          ONLY: ${{ matrix.only }}
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6
        if: always()
        with:
          name: logs-${{ strategy.job-index }}
          path: build/nightly/logs
