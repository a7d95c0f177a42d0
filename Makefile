# The one place that knows how this repository is built and tested. `make` alone lists the targets.

.POSIX:
# Two targets at once would install packages at the same time, and overload the tests that measure a time.
.NOTPARALLEL:
.PHONY: help prepare build check test test-slow coverage lint poll-sql compat chaos chaos-cluster chaos-mutants interop interop-newest fuzz demo servers page pictures matrix bench newest oldest install deb dist dist-check clean

PREFIX ?= /usr/local
# How long `make chaos` has faults and `make fuzz` tries each target, in seconds.
SECONDS_MAX ?= 60
# Where rustup puts cargo, for a shell that was not told.
export PATH := $(PATH):$(if $(CARGO_HOME),$(CARGO_HOME)/bin:)$(HOME)/.cargo/bin
CARGO ?= cargo
# The tests and the demo start their own servers, to which a developer's PGSSLMODE and the like must not apply.
unexport $(filter PG%,$(.VARIABLES))

# These targets start servers or make sockets, which cannot work in every TMPDIR.
WITH_SOCKETS = check test test-slow coverage poll-sql compat chaos chaos-cluster chaos-mutants interop demo servers page pictures matrix bench dist-check
$(WITH_SOCKETS): export TMPDIR := $(shell sh tests/temp-folder.sh)

help: ## list the targets
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/  make \1	\2/p' Makefile

prepare: ## install what `make test` needs on Debian, with sudo unless you are root; elsewhere, name it
	@sh tests/prerequisites.sh test

build: ## build the release binary
	@sh packaging/from-source.sh build

CLIPPY = $(CARGO) clippy --all-targets --locked -- -D warnings

check: ## check format and lints, and run the unit tests; needs no servers
	@sh tests/prerequisites.sh lint
	$(CARGO) fmt --check
	$(CLIPPY)
	SIM_SEEDS="$${SIM_SEEDS:-300}" PROPTEST_RNG_SEED="$${PROPTEST_RNG_SEED:-1}" \
		$(CARGO) test --locked --lib --test tidy --test checker --quiet

test: prepare ## run the unit tests, the documentation's examples and the quick tests on real servers
	@CARGO="$(CARGO)" bash tests/suite.sh fast

test-slow: ## run the tests that take long or need namespaces or further tools, the whole simulation and a minute of chaos; WITH_LINT=yes runs `make lint` beside that
	@sh tests/prerequisites.sh test-slow
	@CARGO="$(CARGO)" bash tests/suite.sh slow

# CI does not run this. docs/development.md says where to get the tools.
coverage: ## show which lines of src the quick tests run; SLOW=yes adds the slow tests
	@sh tests/prerequisites.sh $(if $(SLOW),test-slow,test)
	@$(CARGO) llvm-cov --version || { echo "run: cargo install --locked cargo-llvm-cov"; exit 1; }
	@CARGO="$(CARGO)" bash tests/coverage.sh fast $(if $(SLOW),slow)

lint: ## check format and lints, also of the library without the program, and build the documentation
	@sh tests/prerequisites.sh lint
	$(CARGO) fmt --check
	$(CLIPPY)
	$(CARGO) clippy --locked --no-default-features --features tls -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --no-deps --locked

poll-sql: prepare ## write the statements that a poll sends into docs/poll.sql
	OUTBOXD_TEST_REWRITE=yes $(CARGO) test --locked --test it -- database::poll_file

compat: ## run the tests of what was released, also with the relay of the last release; needs the git history
	@sh tests/prerequisites.sh compat
	$(CARGO) test --locked --test it -- released::
	$(CARGO) test --locked --test compat -- --skip harness::

# Without optimisation, as all tests are: arithmetic is checked. PROFILE=release for the binary as it is used.
chaos: prepare ## prove it under random faults: SECONDS_MAX=180 SEED=7, both as you like
	SECONDS_MAX="$(SECONDS_MAX)" SEED="$(SEED)" KINDS="$(KINDS)" $(CARGO) test --locked \
		--profile "$${PROFILE:-dev}" --test chaos

chaos-cluster: prepare ## the chaos run on a broker of three nodes; it also times a relay's move to another node
	SECONDS_MAX="$(SECONDS_MAX)" SEED="$(SEED)" KINDS="$(KINDS)" $(CARGO) test --locked \
		--profile "$${PROFILE:-dev}" --test chaos -- chaos-cluster

chaos-mutants: prepare ## show that the chaos run finds known defects; MUTANT=kill-switch-off for one of them
	MUTANT="$(MUTANT)" SEED="$(SEED)" $(CARGO) test --locked --test chaos -- mutants

# docs/reference.md names these versions, so change both together. Diesel's is in tests/interop/stacks/diesel/Cargo.toml.
# Rails, Symfony, sql-migrate and the libraries for Java and Go come from Debian, and the manual names their versions in Debian 12.
PYPI_PACKAGES = celery~=5.7.0 cloudevents~=2.2.0 'faststream[rabbit]~=0.7.0' aio-pika~=10.1.0 pika~=1.5.0 \
	alembic~=1.20.0 asyncpg~=0.32.0 django~=5.2.0 'psycopg[binary]~=3.3.0' 'sqlalchemy[asyncio]~=2.1.0'
NPM_PACKAGES = @nestjs/common@12 @nestjs/core@12 @nestjs/microservices@12 amqp-connection-manager@5 amqplib@2 \
	reflect-metadata@0.2 rxjs@7 drizzle-kit@0.31 drizzle-orm@0.45 knex@3.3 pg@8 typeorm@1.1 liquibase@4.28
PRISMA_PACKAGES = prisma@7.10 @prisma/adapter-pg@7.10 @prisma/client@7.10
PRISMA_8_VERSION = 8.0
DRIZZLE_1_PACKAGES = drizzle-kit@1.0.0-rc.6 drizzle-orm@1.0.0-rc.6 pg@8
DIESEL_CLI_VERSION = ~2.3
NPM_INSTALL = CHECKPOINT_DISABLE=1 npm install --loglevel error --no-audit --no-fund --prefix

# This installs packages of Python, Node.js, PHP, Ruby, Java, Go and Rust. CI does not run it.
interop: ## run the recipes of docs/stacks.md, rust.md, consumers.md, frameworks.md, first-stage.md and RabbitMQ's plugins with the real tools, which it installs
	@sh tests/prerequisites.sh interop
	python3 -m venv target/interop
	target/interop/bin/pip install --quiet --upgrade $(PYPI_PACKAGES)
	$(NPM_INSTALL) target/interop $(NPM_PACKAGES) $(PRISMA_PACKAGES)
	$(NPM_INSTALL) target/interop/drizzle-1 $(DRIZZLE_1_PACKAGES)
	sh tests/interop/prepare-prisma-8.sh
	$(NPM_INSTALL) target/interop/prisma-8 prisma@$(PRISMA_8_VERSION)
	$(CARGO) install --quiet --locked --debug --root target/interop --target-dir target/interop/cargo \
		--no-default-features --features postgres --version '$(DIESEL_CLI_VERSION)' diesel_cli
	$(CARGO) test --locked --test interop -- --skip harness::

# The recipe for Prisma 7 gets the latest 7.x. The next `make interop` installs the pinned versions again.
# Drizzle 1 stays at its release candidate, and pip takes only versions that support this Python.
interop-newest: ## run the recipes with the latest versions from PyPI, npm and crates.io
	DIESEL_VERSION='>=2' $(MAKE) interop DIESEL_CLI_VERSION='*' PRISMA_8_VERSION=latest \
		PYPI_PACKAGES="$$(echo "$(PYPI_PACKAGES)" | sed 's/~=[0-9.]*//g')" \
		NPM_PACKAGES="$$(echo "$(NPM_PACKAGES)" | sed 's/@[0-9][0-9.]*/@latest/g')" \
		PRISMA_PACKAGES="$$(echo "$(PRISMA_PACKAGES)" | sed 's/@7[0-9.]*/@7/g')"

# This runs cargo-fuzz on a stable toolchain, for the configuration, URLs, routes, headers and confirms. `make test`
# checks the same properties on generated values.
fuzz: ## try each fuzz target for SECONDS_MAX seconds (60)
	@sh fuzz/run.sh "$(SECONDS_MAX)"

# The demo is built without optimisation, which takes a fraction of the time and is shared with `make test`.
demo: ## show the relay at work on servers of its own
	@sh tests/prerequisites.sh demo
	$(CARGO) build --locked --bin outboxd --example demo
	$(CARGO) run --example demo --locked

servers: ## start private servers to try the examples on, until Ctrl-C
	@sh tests/prerequisites.sh demo
	@$(CARGO) run --example demo --locked -- servers

page: ## take pictures of the status page of a relay with failures
	@sh tests/prerequisites.sh page
	$(CARGO) build --release --locked
	$(CARGO) run --release --example page --locked

pictures: ## take the two pictures of the README again, of `outboxd status` and of the status page
	@sh tests/prerequisites.sh page
	$(CARGO) build --locked --bin outboxd --example page
	$(CARGO) run --example page --locked -- manual

matrix: ## run the tests on newer servers, which it fetches (as root); PAIRS, ROOTS and TESTS say which
	@sh tests/prerequisites.sh matrix
	@sh tests/matrix.sh

bench: ## measure the relay and write benches/FIGURES.md; ONLY="versus order" for some groups, BINARY=... for another binary
	@sh tests/prerequisites.sh bench
	OUTBOXD_BENCH_BINARY="$(BINARY)" $(CARGO) bench --bench relay --locked -- $(ONLY)

# This warns early of a compiler that will refuse the old parser in the broker's client.
# A host that embeds the library does not get our Cargo.lock. The tests run in a copy, so that the file stays as it is.
newest: ## build with every toolchain at hand, check for macOS, then run `make test` and the recipes with the newest dependencies
	@for toolchain in $$(rustup toolchain list 2>/dev/null | cut -d' ' -f1); do \
		echo "$$toolchain: $$($(CARGO) +$$toolchain --version)"; \
		$(CARGO) +$$toolchain check --locked --target-dir target/newest || exit 1; \
	done
	CARGO="$(CARGO)" sh packaging/dist-cargo.sh aarch64-apple-darwin check --locked --target-dir target/newest
	@echo "what a later compiler will refuse, as far as this one knows:"
	@$(CARGO) check --locked --target-dir target/newest --config 'future-incompat-report.frequency="always"' 2>&1 | grep -A1 'future version' || echo "nothing"
	rm -rf target/newest/copy
	mkdir -p target/newest/copy
	tar -cf - --exclude=./.git --exclude=./target --exclude=./fuzz/target . | tar -xf - -C target/newest/copy
	cd target/newest/copy && CARGO_RESOLVER_INCOMPATIBLE_RUST_VERSIONS=allow $(CARGO) update
	CARGO_TARGET_DIR="$$PWD/target/newest/build" $(MAKE) -C target/newest/copy test
	$(MAKE) interop-newest

# An application's lock file may hold any version that Cargo.toml allows. The copy has no dev-dependencies, which would
# raise some versions. Cargo's flag for the lowest versions is unstable, so only that one command is told to allow it.
oldest: ## compile with the lowest version of every direct dependency, with and without TLS
	@sh tests/prerequisites.sh build
	rm -rf target/oldest/copy
	mkdir -p target/oldest/copy
	cp -R src sql build.rs README.md target/oldest/copy
	sed -e '/^\[dev-dependencies\]/,/^$$/d' -e '/^\[\[example/,$$d' Cargo.toml >target/oldest/copy/Cargo.toml
	cd target/oldest/copy && RUSTC_BOOTSTRAP=1 $(CARGO) generate-lockfile -Z direct-minimal-versions
	cd target/oldest/copy && $(CARGO) check --locked --target-dir ../build
	cd target/oldest/copy && $(CARGO) check --locked --target-dir ../build --no-default-features

install: ## install the binary, with sudo only after `make build`; PREFIX and DESTDIR say where
	@sh packaging/from-source.sh install "$(DESTDIR)$(PREFIX)/bin"

deb: build ## build a Debian package of the release binary, and say where it is
	@sh packaging/deb.sh

dist: ## build archives of static binaries in target/dist; ARCHS=x86_64 for one processor
	@sh tests/prerequisites.sh dist
	@CARGO="$(CARGO)" ARCHS="$(ARCHS)" sh packaging/dist.sh

# The root has no libraries, /dev or /proc. The check also puts the CA where Debian, Fedora, RHEL, openSUSE and Alpine
# keep theirs.
dist-check: ## let each binary in target/dist publish with verified TLS from an empty root
	@sh tests/prerequisites.sh dist-check
	$(CARGO) test --locked --test dist -- --skip harness::

clean: ## remove what was built
	$(CARGO) clean
