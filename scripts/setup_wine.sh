#!/usr/bin/env bash
# Installs Wine, and Windows' Python with the dependencies of the SDK, the manual and tests/integration/portable. Needs x86-64 and micromamba.
# Prints the path of a script that runs this Python. All but Wine itself is cached in ~/.cache/flotta.
set -euo pipefail
cd "$(dirname "$0")/.."
version=3.12
dependencies=$(python3 -c 'import tomllib; print(*tomllib.load(open("pyproject.toml", "rb"))["project"]["dependencies"], sep="\n")')
digest=$(cat - scripts/setup_wine.sh constraints.txt tests/integration/portable/requirements.txt <<<"$dependencies" | sha256sum)
cache=${XDG_CACHE_HOME:-$HOME/.cache}/flotta/wine

# No .NET, browser, menu entries or device drivers: the SDK needs none, and the drivers slow down every `stat`.
environment="WINEPREFIX=$(printf %q "$cache/prefix") WINEDEBUG=-all WINEDLLOVERRIDES=mscoree,mshtml,winemenubuilder.exe,winedevice.exe= DISPLAY= LC_ALL=C.UTF-8"

install_python() {
    micromamba create --yes --quiet --platform win-64 --prefix "$cache/env" --channel conda-forge "python=$version"
    rm -rf "$cache/env/lib" # pip, in a Unix layout; it would collide with Lib
    # pip evaluates markers for this system, so it would miss colorama, which pytest needs on Windows.
    python3 -m pip install --quiet --no-compile --no-warn-conflicts --root-user-action ignore --only-binary :all: --platform win_amd64 \
        --python-version "$version" --target "$cache/env/Lib/site-packages" \
        --requirement tests/integration/portable/requirements.txt --requirement <(echo "$dependencies") colorama opentelemetry-sdk
}

install_wine() {
    if ! command -v wine >/dev/null 2>&1; then
        apt-get update -qq
        DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends wine wine64 >/dev/null
    fi
    eval "export $environment"
    wine wineboot --init
    wine winecfg -v win10
    # Rust extensions, such as pydantic's, get random bytes from a DLL that Wine 8.0 lacks. Forward that to RtlGenRandom.
    library=$cache/prefix/drive_c/windows/system32/bcryptprimitives.dll
    if [ ! -e "$library" ]; then
        printf 'EXPORTS\nProcessPrng = advapi32.SystemFunction036\n' >"$cache/random.def"
        ld -m i386pep --shared --entry 0 -o "$library" "$cache/random.def"
    fi
    wineserver --wait
}

mkdir -p "$cache"
exec 9>"$cache.lock"
flock 9
if [ "$(cat "$cache/digest" 2>/dev/null)" != "$digest" ] || ! command -v wine >/dev/null 2>&1; then
    command -v micromamba >/dev/null 2>&1 || { echo "micromamba is missing; it installs Windows' Python" >&2; exit 1; }
    rm -rf "${cache:?}"/*
    install_python >&2 &
    install_wine >&2 9>&-
    wait $!
    printf '#!/usr/bin/env bash\n%s WINEPATH=%q exec wine %q "$@"\n' "$environment" "Z:$cache/env/Library/bin" "$cache/env/python.exe" >"$cache/python"
    chmod +x "$cache/python"
    echo "$digest" >"$cache/digest"
fi
echo "$cache/python"
