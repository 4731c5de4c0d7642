name: Soak

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency: soak

jobs:
  soak:
    uses: ./.github/workflows/lab.yml
    with:
      arguments: soak --minutes 240
      timeout-minutes: 350 # a test that starts in the last minute may take 90 more
