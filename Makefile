# The only entry point. `make help` lists the targets with their one-line descriptions.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory

# The cargo profile: dev for building and testing (lightly optimised, fast to build), release for measuring.
PROFILE ?= dev
SECONDS_OF_CHAOS ?= 120
# Not `?=`: other tools leave a PREFIX in the environment.
PREFIX = /usr/local
# What scripts/setup installs; each target that needs more than a lakebase says so.
export LAKEBASE_SETUP_SUITES ?= $(if $(filter setup,$(MAKECMDGOALS)),tools)
# The tools are only for tests beyond those of `make test`. One cargo call: more packages can mean more features, and a rebuild.
BUILT ?= -p lakebase -p vfs $(if $(filter-out demo images unit,$(LAKEBASE_SETUP_SUITES)),-p compare-pages -p generate-tables)

# rustup installs cargo there, and set-up does not edit the shell's start-up files.
export PATH := $(PATH):$(HOME)/.cargo/bin
CARGO := cargo --locked
ENGINE := cd engine &&
WITH_ENV := source build/env.sh &&
VENV := operator/.venv/bin
COMPILE = $(CARGO) build --profile $(PROFILE) $(BUILT)
# Set-up leaves a processor idle, so the engine is compiled meanwhile where the next step needs it.
SETUP = scripts/setup $(if $(filter build demo test lint check,$(MAKECMDGOALS)),$(COMPILE))

.PHONY: help setup build build-tests generate docs fmt lint quick check demo test test-all images images-twice install wheel wheel-postgres release rehearsal api-server e2e e2e-ci sim fuzz bench soak soak-failover clean

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / {printf "  make %-14s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

setup: ## Make this machine ready (Debian 12 or 13; idempotent, says what it does)
	@$(SETUP)

build: setup ## Build the engine (PROFILE=dev or release) and write build/env.sh
	$(ENGINE) $(COMPILE)
	@scripts/env $(PROFILE)

# The tests are compiled before the suites start, so that suites with timeouts do not compete with the compiler.
build-tests: build
	$(ENGINE) $(CARGO) test --workspace --no-run

generate api-server e2e e2e-ci rehearsal soak-failover: export LAKEBASE_SETUP_SUITES := tools

generate: build ## Regenerate derived files: api/engine_config.py, platform/admin_replies.py, crds/ and the chart's copy, the dashboard, and the pictures, figures and reference in docs/
	@$(WITH_ENV) scripts/engine-config > build/engine_config.py
	@mv build/engine_config.py operator/src/lakebase_operator/api/engine_config.py
	@$(WITH_ENV) scripts/admin-replies > build/admin_replies.py
	@mv build/admin_replies.py operator/src/lakebase_operator/platform/admin_replies.py
	@$(VENV)/lakebase-operator crds crds
	@mkdir -p charts/lakebase-operator/crds-of-the-models
	@cp crds/*.yaml charts/lakebase-operator/crds-of-the-models/
	@$(VENV)/python scripts/dashboard > charts/lakebase-operator/files/dashboard.json
	@mkdir -p docs/pictures
	@$(VENV)/python scripts/pictures docs/pictures
	@$(VENV)/python scripts/figures
	@$(WITH_ENV) PYTHONPATH=tests $(VENV)/python scripts/reference docs/reference

docs: build/mkdocs/installed ## Build the manual as a searchable site in build/site/; fails on a broken link
	@build/mkdocs/bin/python scripts/docs build/site

# MkDocs has its own environment: no other target needs it.
build/mkdocs/installed: docs/site/requirements.txt | setup
	@$(VENV)/python -m venv --clear $(@D)
	@$(@D)/bin/pip install --quiet --disable-pip-version-check --no-compile --no-deps --only-binary :all: --requirement $<
	@touch $@

fmt quick: export LAKEBASE_SETUP_SUITES := unit
fmt: setup ## Format Rust and Python
	$(ENGINE) cargo fmt --all
	$(VENV)/ruff check --fix --quiet operator packaging tests --config operator/pyproject.toml || true
	$(VENV)/ruff format --quiet operator packaging tests --config operator/pyproject.toml

lint: export LAKEBASE_SETUP_SUITES := lint
lint: build ## Check formatting, clippy, types and import layers, and compile the library for arm64
	@scripts/lint

# The planner's random walks take minutes, so they are left to `make check`.
quick: setup ## The inner loop, within a minute once built: the pure crates' tests that need no server, and the planner's rules
	@$(VENV)/python scripts/quick
	@$(VENV)/pytest -q tests/unit/plan --ignore-glob='*/test_model_check.py' --ignore-glob='*/test_planted_bugs.py'

check: export LAKEBASE_SETUP_SUITES := lint browser integration
check: lint build-tests ## Before a commit: lint, Rust and Python unit tests, documents with their links and commands, the operator's page in a browser
	@$(VENV)/python scripts/test rust unit documents browser

demo: export LAKEBASE_SETUP_SUITES := demo
demo: build ## Start a local lakebase, kill its primary under load, and check that no acknowledged commit is lost
	@$(WITH_ENV) PYTHONPATH=tests python -m demo

# The first tier needs no further tools, so a newcomer does not wait for Chromium or an S3 server.
test: export LAKEBASE_SETUP_SUITES := $(if $(ONLY),browser integration,unit)
test: $(if $(ONLY),build-tests,build) ## Set up, build, and run the unit tests, the quicker Rust tests, the simulator and one real lakebase (ONLY="rust pooler" for others)
	@$(VENV)/python scripts/test $(ONLY)

test-all: ## That, and a test for every promise that needs no Kubernetes
	@$(MAKE) test ONLY=all

images images-twice: export LAKEBASE_SETUP_SUITES := images
images: build ## Build the images lakebase/engine:dev, engine-postgis:dev, operator:dev and lakehouse:dev (docker); EXTENSIONS="timescaledb pg_partman" adds one for each of these, ONLY_17=1 leaves PostgreSQL 18 out
	@scripts/extension-images --list $(EXTENSIONS) >/dev/null
	@scripts/images
	@scripts/extension-images $(EXTENSIONS)

images-twice: build ## Check that the images are reproducible (docker; minutes)
	@tests/images.sh

install: wheel ## Install Lakebase with PostgreSQL and PgBouncer below PREFIX (/usr/local; uses sudo); EXTRAS=lakehouse adds the lakehouse
	@scripts/install "$(PREFIX)" build/wheel/lakebase-*.whl "$(EXTRAS)"

wheel: ## Build one wheel with operator, engine and library in build/wheel/ (docs/start/install.md)
	@$(MAKE) build PROFILE=release
	@scripts/wheel

wheel-postgres: export LAKEBASE_SETUP_SUITES := wheel-postgres
wheel-postgres: setup ## Build the wheel lakebase-postgres, PostgreSQL 17 and 18 that run from any directory, in build/wheel-postgres/dist/ (compiles for minutes)
	@scripts/wheel-postgres

release: ## Build the artifacts of a release: images, and build/release/ with chart, wheels, licences and checksums (docs/internals/release.md)
	@$(MAKE) build PROFILE=release
	@$(MAKE) wheel-postgres
	@scripts/release

rehearsal: setup ## Install the files of `make release` on an empty cluster of kind, which KUBECONFIG names
	@$(WITH_ENV) pytest -v -s tests/release

api-server: build ## The operator on a real API server, whose nodes are simulated (root; LAKEBASE_KUBERNETES_BIN's programs, or official releases)
	@# Download the programs here rather than in a test, which has a timeout.
	@scripts/kubernetes >/dev/null
	@$(WITH_ENV) pytest -v tests/api_server

e2e: build ## All scenarios on a real Kubernetes cluster: KUBECONFIG's, LAKEBASE_E2E_CLUSTER_UP's, or kind's
	@scripts/e2e

# The order matters: test_chart.py needs no lakebase, and test_install.py needs a lakebase that no test has changed yet.
E2E_CI := test_chart.py test_install.py \
  test_failover.py::test_a_deleted_primary_hands_over_before_it_ends \
  test_failover.py::test_a_primary_whose_processes_are_killed_is_replaced \
  test_nodes.py test_deleted_lakebase_is_found_again.py test_features_on_and_off.py test_tenants.py test_own_names.py \
  test_helm.py::test_a_release_that_is_removed_leaves_lakebases_as_they_are

e2e-ci: build ## The scenarios that every change has to pass, on one lakebase: install, failover, drain, partition, cold start, features, chart
	@LAKEBASE_E2E_SHARED=1 LAKEBASE_DOCKER_BUILD="$${LAKEBASE_DOCKER_BUILD:-} --build-arg ONLY_17=1" scripts/e2e $(addprefix tests/e2e/,$(E2E_CI))

sim: ## Simulation: SEEDS=n runs n seeds from FIRST=m on, SEED=x replays one exactly; WORLD=log, pages or stream for one world only; PROFILE=release for many; UPLOADS=1 counts the uploads of 1 and 10 TB instead, and LAYER_MAP=1 measures the layer map up to 100 TB
	@# Build with --workspace. On its own the crate would get different features, and all dependencies would be rebuilt.
	$(ENGINE) $(CARGO) build --profile $(PROFILE) --workspace --bin sim
	$(ENGINE) "$${CARGO_TARGET_DIR:-target}/$(PROFILE:dev=debug)/sim" $(or $(if $(UPLOADS),--uploads),$(if $(LAYER_MAP),--layer-map),$(if $(WORLD),--world $(WORLD)) $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),1000) --first $(or $(FIRST),1)))

fuzz: ## Fuzz every decoder: FUZZ_SECONDS for each target
	@scripts/fuzz $(or $(FUZZ_SECONDS),30)

bench: export LAKEBASE_SETUP_SUITES := bench $(if $(filter rig%,$(ONLY))$(LAKEBASE_BENCH_LARGE),bench-rig)
bench: setup ## Benchmark against reference systems; prints a table and writes build/bench/ (ONLY="J W" for some)
	@$(MAKE) build $(if $(filter-out lost-node,$(or $(ONLY),all)),PROFILE=release) # Simulated members need no fast engine.
	@$(WITH_ENV) PYTHONPATH=tests python -m bench $(ONLY)

soak: export LAKEBASE_SETUP_SUITES := integration $(or $(ONLY),wheel-postgres soak-arm64 soak-repetitions soak-migrations soak-stores soak-linearizable soak-extensions)
soak: setup ## More seeds, sizes and repetitions, and the tests that need slow tools: hours (ONLY="soak-redo soak-chaos" for some)
	@$(MAKE) build PROFILE=release
	@$(VENV)/python scripts/test --soak $(ONLY)

soak-failover: build ## Freeze a primary for a minute, then run COUNT=n failovers in a row under load (100), each of a random kind (SEED=x repeats their order); prints the distribution of times
	@$(WITH_ENV) LAKEBASE_SOAK=1 LAKEBASE_FROZEN_SECONDS=60 pytest tests/integration/test_failover_faults.py -k frozen_primary
	@$(WITH_ENV) PYTHONPATH=tests python -m failovers --count $(or $(COUNT),100) $(if $(SEED),--seed $(SEED))

clean: ## Remove what was built; set-up and downloads stay (rm -rf build removes those, too)
	$(ENGINE) cargo clean
	rm -rf build/bin build/test build/bench build/env.sh operator/.ruff_cache operator/.pytest_cache .pytest_cache
