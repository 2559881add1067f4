# Publishes a version: `git tag v0.5.0 && git push origin v0.5.0`.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
      - run: sudo apt-get update -q && sudo apt-get install -yq --no-install-recommends musl-tools buildah
      - run: cargo install --locked cargo-deb --version 3.7.0
      - run: packaging/release
      - run: test -e "target/release-files/ipfs-cluster-${GITHUB_REF_NAME#v}-linux-$(uname -m).tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/release-files

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: files
          merge-multiple: true
      - run: |
          registry=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}
          version=${GITHUB_REF_NAME#v}
          echo "registry=$registry" >>"$GITHUB_ENV"
          echo "version=$version" >>"$GITHUB_ENV"
          buildah login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$GH_TOKEN"
          helm registry login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$GH_TOKEN"
      - name: Push the image for all architectures
        run: |
          buildah manifest create all
          for image in files/*-image.tar; do
            buildah manifest add all "docker-archive:$image"
          done
          buildah manifest push --all all "docker://$registry/ipfs-cluster:$version"
      - name: Push the Helm chart
        run: |
          sed -i "s|^  repository: ipfs-cluster$|  repository: $registry/ipfs-cluster|" packaging/helm/values.yaml
          helm package packaging/helm --version "$version" --app-version "$version" --destination files
          helm push files/ipfs-cluster-*.tgz "oci://$registry/charts"
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes files/*
