name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  plan:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      jobs: ${{ steps.list.outputs.jobs }}
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - id: list
        run: |
          jobs=$(python3 scripts/nightly.py --list-jobs)
          echo "jobs=$jobs" >> "$GITHUB_OUTPUT"

  nightly:
    needs: plan
    strategy:
      fail-fast: false
      matrix:
        only: ${{ fromJSON(needs.plan.outputs.jobs) }}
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
      - run: sudo apt-get update && sudo apt-get install --yes faketime prometheus qemu-user redis-server strace valgrind
      - name: Install micromamba
        run: |
          "$CONDA/bin/conda" create --yes --quiet --prefix /opt/test-tools --override-channels --channel conda-forge micromamba
          sudo ln --symbolic /opt/test-tools/bin/micromamba /usr/local/bin
      - name: make nightly, as root for the network faults
        run: sudo env "PATH=$PATH" "HOME=$HOME" make nightly "ONLY=$ONLY"
        env:
          ONLY: ${{ matrix.only }}
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6
        if: always()
        with:
          name: logs-${{ strategy.job-index }}
          path: build/nightly/logs

  django-tasks: # Django 6 needs Python 3.12, so the part `frameworks` omits its tasks
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - uses: actions/setup-python@a309ff8b426b58ec0e2a45f0f869d46889d02405 # v6.2.0
        with:
          python-version: "3.12"
      - run: make test-frameworks ONLY=django

  system:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
          fetch-depth: 0 # tests clone this checkout
      - name: Install Go, Node.js and micromamba
        run: |
          "$CONDA/bin/conda" create --yes --quiet --prefix /opt/test-tools --override-channels --channel conda-forge go-nocgo nodejs micromamba
      - name: make test-system, as root on Debian
        run: |
          docker run --rm --init --privileged --volume /var/lib/docker --volume /opt/test-tools:/opt/test-tools \
            --volume "$PWD:/checkout:ro" rust:1-bookworm bash -ec '
              apt-get update && apt-get install --yes python3-venv python3-pip
              cp -r /checkout /flotta && cd /flotta
              PATH=$PATH:/opt/test-tools/bin make test-system'
