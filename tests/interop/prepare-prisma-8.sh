#!/bin/sh
# Prepares target/interop for Prisma 8, which the Makefile then installs.
set -eu

mkdir -p target/interop/prisma-8/empty
cd target/interop

# Prisma's migrations are TypeScript files, which Node.js runs from version 22.18 on.
if [ ! -x node/bin/node ] && ! node -e 'process.exit(process.features.typescript ? 0 : 1)'; then
    if ! command -v micromamba >/dev/null; then
        echo "Node.js $(node --version) is too old for Prisma 8: install the latest Node.js 24, or micromamba" >&2
        exit 1
    fi
    micromamba create --quiet --yes --prefix "$PWD/node" --channel conda-forge nodejs=24
fi

# An empty package replaces two packages that deploy to Prisma's cloud. The ORM does not load them, and they depend on
# prereleases that a mirror of npm may lack.
echo '{ "name": "empty", "version": "0.0.0" }' >prisma-8/empty/package.json
cat >prisma-8/package.json <<'JSON'
{
  "dependencies": { "alchemy": "file:empty", "@distilled.cloud/prisma": "file:empty" },
  "overrides": { "alchemy": "$alchemy", "@distilled.cloud/prisma": "$@distilled.cloud/prisma" }
}
JSON
