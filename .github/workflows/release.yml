# Turns a tag such as v1.2.3 into wheels, a source distribution, the image and the chart, with bills of materials.
# CONTRIBUTING.md has the steps around it.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-24.04
    outputs:
      version: ${{ steps.names.outputs.version }}
      owner: ${{ steps.names.outputs.owner }}
    steps:
      - uses: actions/checkout@v6
      - id: names
        name: Check that the tag matches the sources
        run: |
          scripts/check-version.sh "${GITHUB_REF_NAME#v}"
          echo "version=${GITHUB_REF_NAME#v}" >> "$GITHUB_OUTPUT"
          echo "owner=${GITHUB_REPOSITORY_OWNER,,}" >> "$GITHUB_OUTPUT"

  wheels:
    needs: version
    uses: ./.github/workflows/wheels.yml

  upgrade:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # for the previous release's tag
      - uses: Swatinem/rust-cache@v2
      - name: Upgrade a running cluster from the previous release
        run: |
          sudo git config --global --add safe.directory '*'
          sudo env PATH="$PATH" RUSTUP_HOME="$HOME/.rustup" make test-upgrade

  image:
    needs: [version, wheels, upgrade]
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      packages: write
    env:
      IMAGE: ghcr.io/${{ needs.version.outputs.owner }}/ottla:${{ needs.version.outputs.version }}
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v7
        with:
          pattern: wheel-2_28-*
          path: dist
          merge-multiple: true
      - uses: docker/setup-qemu-action@v3
      - uses: docker/setup-buildx-action@v3
      - name: Build the image, and run three brokers from it
        run: |
          docker buildx build --load --file deploy/Containerfile --build-arg WHEEL=prebuilt --tag ottla .
          compose="docker compose --file deploy/compose/cluster.yaml"
          $compose up --wait
          echo hello | $compose exec -T ottla-1 ottla produce -b ottla-1:19092 greetings
          test "$($compose exec -T ottla-2 ottla consume -b ottla-2:19092 greetings --from-beginning -n 1)" = hello
          $compose down --volumes
      - uses: docker/login-action@v3
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - uses: docker/build-push-action@v6
        with:
          context: .
          file: deploy/Containerfile
          build-args: WHEEL=prebuilt
          platforms: linux/amd64,linux/arm64
          tags: ${{ env.IMAGE }}
          labels: |
            org.opencontainers.image.source=${{ github.server_url }}/${{ github.repository }}
            org.opencontainers.image.version=${{ needs.version.outputs.version }}
          provenance: mode=max
          sbom: true
          push: true
      - name: List the image's Debian and Python packages
        uses: anchore/sbom-action@v0
        with:
          image: ${{ env.IMAGE }}
          format: cyclonedx-json
          output-file: ottla-image.cdx.json
          upload-artifact: false
          upload-release-assets: false
      - name: List the crates of the extension
        uses: anchore/sbom-action@v0
        with:
          file: Cargo.lock
          format: cyclonedx-json
          output-file: ottla-crates.cdx.json
          upload-artifact: false
          upload-release-assets: false
      - uses: actions/upload-artifact@v6
        with:
          name: sbom
          path: "*.cdx.json"
          if-no-files-found: error

  chart:
    needs: [version, image]
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      packages: write
    env:
      REGISTRY: ghcr.io/${{ needs.version.outputs.owner }}
      TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v6
      - uses: azure/setup-helm@v4
      - run: |
          sed -i "s|^  repository: ottla$|  repository: $REGISTRY/ottla|" deploy/helm/ottla/values.yaml
          helm lint --strict deploy/helm/ottla
          helm package deploy/helm/ottla
          echo "$TOKEN" | helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          helm push ottla-*.tgz "oci://$REGISTRY/charts"
      - uses: actions/upload-artifact@v6
        with:
          name: chart
          path: ottla-*.tgz
          if-no-files-found: error

  # A version on PyPI cannot be replaced, so it is published only after everything else has worked.
  pypi:
    needs: chart
    runs-on: ubuntu-24.04
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: "{wheel-*,sdist}"
          path: dist
          merge-multiple: true
      - uses: pypa/gh-action-pypi-publish@release/v1

  release:
    needs: pypi
    runs-on: ubuntu-24.04
    permissions:
      attestations: write
      contents: write
      id-token: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: "{wheel-*,sdist,sbom,chart}"
          path: assets
          merge-multiple: true
      - uses: actions/attest-build-provenance@v3
        with:
          subject-path: assets/*
      - env:
          GH_TOKEN: ${{ github.token }}
        run: |
          (cd assets && sha256sum -- * > ../SHA256SUMS)
          notes="See $GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md"
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --notes "$notes" assets/* SHA256SUMS
