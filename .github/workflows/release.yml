# Turns a tag such as v1.2.3 into wheels, a source distribution, the image and the chart, with bills of materials.
# Everything is built and checked before anything is published. After a failure, "Re-run failed jobs" publishes the rest
# from the same artifacts. CONTRIBUTING.md has the steps around it.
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
      registry: ${{ steps.names.outputs.registry }}
    steps:
      - uses: actions/checkout@v6
      - id: names
        name: Check that the tag matches the sources
        run: |
          scripts/check-version.sh "${GITHUB_REF_NAME#v}"
          echo "version=${GITHUB_REF_NAME#v}" >> "$GITHUB_OUTPUT"
          echo "registry=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" >> "$GITHUB_OUTPUT"

  ci:
    needs: version
    uses: ./.github/workflows/ci.yml

  wheels:
    needs: version
    uses: ./.github/workflows/wheels.yml

  upgrade:
    needs: version
    runs-on: ubuntu-24.04
    container:
      image: python:3.11-bookworm
      options: --init --privileged --shm-size 2g
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # for the previous release's tag; the first release upgrades from the previous commit
      - uses: ./.github/actions/setup
      - run: make test-upgrade

  image:
    needs: [version, wheels]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      VERSION: ${{ needs.version.outputs.version }}
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v7
        with:
          pattern: wheel-2_28-*
          path: dist
          merge-multiple: true
      - uses: docker/setup-qemu-action@v3
      - uses: docker/setup-buildx-action@v3
      - name: Build the image for both platforms
        run: |
          build=(docker buildx build . --file deploy/Containerfile --build-arg WHEEL=prebuilt
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
            --label "org.opencontainers.image.version=$VERSION")
          "${build[@]}" --platform linux/amd64,linux/arm64 --provenance=mode=max --sbom=true --output type=oci,dest=image.tar
          "${build[@]}" --load --tag ottla # the same layers, from the cache
      - name: Run three brokers from it
        run: |
          compose="docker compose --file deploy/compose/cluster.yaml"
          $compose up --wait
          echo hello | $compose exec -T ottla-1 ottla produce -b ottla-1:19092 greetings
          test "$($compose exec -T ottla-2 ottla consume -b ottla-2:19092 greetings --from-beginning -n 1)" = hello
          $compose down --volumes
      - name: List the image's Debian and Python packages
        uses: anchore/sbom-action@v0
        with:
          image: ottla:latest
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
          overwrite: true
      - uses: actions/upload-artifact@v6
        with:
          name: image
          path: image.tar
          compression-level: 0
          if-no-files-found: error
          overwrite: true

  chart:
    needs: version
    runs-on: ubuntu-24.04
    env:
      REGISTRY: ${{ needs.version.outputs.registry }}
    steps:
      - uses: actions/checkout@v6
      - uses: azure/setup-helm@v4
      - name: Package the chart with the image's published name
        run: |
          sed -i "s|^  repository: ottla$|  repository: $REGISTRY/ottla|" deploy/helm/ottla/values.yaml
          grep -F "repository: $REGISTRY/ottla" deploy/helm/ottla/values.yaml
          helm lint --strict deploy/helm/ottla
          helm package deploy/helm/ottla
      - uses: actions/upload-artifact@v6
        with:
          name: chart
          path: ottla-*.tgz
          if-no-files-found: error
          overwrite: true

  metadata:
    needs: wheels
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: "{wheel-*,sdist}"
          path: dist
          merge-multiple: true
      - run: pipx run twine check --strict dist/*

  # Publishing begins here. Each job can run again.
  provenance:
    needs: [ci, upgrade, image, chart, metadata]
    runs-on: ubuntu-24.04
    permissions:
      attestations: write
      contents: read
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

  registry:
    needs: [version, provenance]
    runs-on: ubuntu-24.04
    permissions:
      packages: write
    env:
      REGISTRY: ${{ needs.version.outputs.registry }}
      VERSION: ${{ needs.version.outputs.version }}
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: "{image,chart}"
          merge-multiple: true
      - uses: azure/setup-helm@v4
      - uses: docker/login-action@v3 # skopeo and Helm read Docker's credentials
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - run: skopeo copy --all --preserve-digests oci-archive:image.tar "docker://$REGISTRY/ottla:$VERSION"
      - run: helm push "ottla-$VERSION.tgz" "oci://$REGISTRY/charts"

  # A version on PyPI cannot be replaced, unlike a tag in the registry, so it comes after those.
  pypi:
    needs: registry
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
        with:
          skip-existing: ${{ github.run_attempt > 1 }} # an earlier attempt may have uploaded some files

  release:
    needs: pypi
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: "{wheel-*,sdist,sbom,chart}"
          path: assets
          merge-multiple: true
      - env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
        run: |
          (cd assets && sha256sum -- * > ../SHA256SUMS)
          notes="See $GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md"
          gh release view "$GITHUB_REF_NAME" || gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "$notes"
          gh release upload "$GITHUB_REF_NAME" --clobber assets/* SHA256SUMS
          gh release edit "$GITHUB_REF_NAME" --draft=false
