name: Test

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  quick:
    uses: ./.github/workflows/lab.yml
    with:
      arguments: test
      timeout-minutes: 20

  integration:
    needs: quick
    strategy:
      fail-fast: false
      matrix:
        shard: [1/4, 2/4, 3/4, 4/4]
    uses: ./.github/workflows/lab.yml
    with:
      arguments: test --integration --shard ${{ matrix.shard }}
      timeout-minutes: 75
