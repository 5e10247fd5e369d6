# Runs stages of scripts/test as parallel jobs, and keeps the saved runs of failed tests.
name: Stages

on:
  workflow_call:
    inputs:
      stages:
        description: The names of the stages, as a JSON list
        type: string
        required: true
      all:
        description: Whether to include the long tests, and to require the real default branch
        type: boolean
        default: false
      timeout-minutes:
        description: The time limit of each stage
        type: number
        required: true

permissions:
  contents: read

jobs:
  stage:
    name: ${{ matrix.stage }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.timeout-minutes }}
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(inputs.stages) }}
    env:
      STAGE: ${{ matrix.stage }}
      # With --all, the stage cluster must build the default git branch, and not fall back to release 4.5.1.
      RMQKIT_FALLBACK: ${{ !(inputs.all && matrix.stage == 'cluster') }}
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version: "3.15"}
      - uses: actions/setup-java@v5
        with: {distribution: temurin, java-version: "25"}
      - uses: actions/setup-go@v6
        with: {go-version: "1.27"}
      # scripts/kubernetes needs cgroup v1. The runners have cgroup v2, and come with kind and kubectl.
      - if: matrix.stage == 'kubernetes'
        run: |
          sudo sysctl fs.inotify.max_user_instances=1024 fs.inotify.max_user_watches=524288
          kind create cluster --config tests/kubernetes/kind.yaml --kubeconfig "$RUNNER_TEMP/kubeconfig" --wait 5m
          echo "KUBECONFIG=$RUNNER_TEMP/kubeconfig" >>"$GITHUB_ENV"
      # sudo replaces the PATH.
      - if: matrix.stage == 'platforms' || matrix.stage == 'multihost'
        run: |
          "$CONDA/bin/conda" create --yes --prefix "$RUNNER_TEMP/mamba" --override-channels -c conda-forge micromamba
          sudo ln -s "$RUNNER_TEMP/mamba/bin/micromamba" /usr/local/bin/
      # Some stages create network namespaces, which needs root.
      - run: sudo -E env "PATH=$PATH" scripts/test --install-engine ${{ inputs.all && '--all' || '' }} "$STAGE"
      # The files belong to root, and upload-artifact rejects some characters in file names.
      - if: failure()
        run: test ! -d rmqkit-runs || sudo tar -czf rmqkit-runs.tar.gz rmqkit-runs
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: rmqkit-runs-${{ matrix.stage }}
          path: rmqkit-runs.tar.gz
          if-no-files-found: ignore
