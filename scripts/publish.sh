#!/usr/bin/env bash
# The steps that publish the output of `make dist`. Without a destination, a step only builds into dist/.
#     scripts/publish.sh check TAG    fail unless these sources are the release that TAG names
#     scripts/publish.sh packages     upload to the index of twine's TWINE_* variables, by default PyPI
#     scripts/publish.sh image        build this machine's image, and push it as $REGISTRY/flotta:VERSION-ARCH
#     scripts/publish.sh manifest     combine both images as $REGISTRY/flotta:VERSION
#     scripts/publish.sh chart        package the Helm chart, and push it to $REGISTRY/charts
# REGISTRY is a host and a namespace. REGISTRY_USER and REGISTRY_PASSWORD sign in to it.
set -euo pipefail
cd "$(dirname "$0")/.."
version=$(python3 version.py)
image=${REGISTRY:+$REGISTRY/}flotta:${version/+/-}
login() {
    [ -z "${REGISTRY_USER:-}" ] || "$@" "${REGISTRY%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$REGISTRY_PASSWORD"
}
case ${1:-} in
check)
    if [[ $version = *+* || ${2:-} != "v$version" ]]; then
        echo "the tag is ${2:-missing}, but these sources are $version: tag the commit of \`make release\`" >&2
        exit 1
    fi
    ;;
packages)
    python3 -m venv build/twine
    build/twine/bin/pip install --quiet --disable-pip-version-check 'twine>=7'
    build/twine/bin/twine upload --non-interactive dist/release/flotta_native-* dist/release/flotta-*
    ;;
image)
    arch=$(uname -m)
    rm -rf dist/wheels
    scripts/release_wheels.sh "$arch" download --dest dist/wheels
    # With attestations, the result would be a manifest list, which `docker manifest` cannot combine.
    DOCKER_BUILDKIT=1 BUILDX_NO_DEFAULT_ATTESTATIONS=1 docker build --file deploy/Dockerfile --tag "$image-$arch" \
        --build-arg WHEELS=host ${BASE_IMAGE:+--build-arg "BASE_IMAGE=$BASE_IMAGE"} .
    docker run --rm "$image-$arch" flotta-storage --version
    docker save --output "dist/image-$arch.tar" "$image-$arch"
    [ -z "${REGISTRY:-}" ] || { login docker login && docker push "$image-$arch"; }
    ;;
manifest)
    login docker login
    docker manifest create --amend "$image" "$image"-{x86_64,aarch64}
    docker manifest push --purge "$image"
    ;;
chart)
    helm package --destination dist deploy/helm/flotta
    [ -z "${REGISTRY:-}" ] || { login helm registry login && helm push "dist/flotta-${version%+*}.tgz" "oci://$REGISTRY/charts"; }
    ;;
*)
    echo "usage: $0 check TAG | packages | image | manifest | chart" >&2
    exit 2
    ;;
esac
