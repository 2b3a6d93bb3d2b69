# Targets install their dependencies into .venv on first use, and start their own PostgreSQL and Valkey.
#
#   run       Start the dashboard, a worker and the demo.
#   test      Run the tests in tests/quick.txt, which touch every feature. Pass pytest options or other paths in ARGS.
#   test-all  Run the other tests too, including the slow ones.
#   retest    Run the tests in ARGS, and keep the servers for the next time. `make retest-stop` stops them.
#   coverage  Report the branch coverage of all fast tests, or of those in ARGS.
#   lint      Check formatting, complexity, types, imports, settings, migrations and the documentation.
#   dist      Build the sdist and the wheel of both distributions into dist/, and check them.
#   bench     Run the benchmarks, or one of them with ONLY=name.
#   soak      Process 200,000 messages while killing workers.
#   recovery  Recover 100,000 dead letters.
#   install   Only install the development tools.
#   clean     Delete the virtual environments and caches, but not the data directory.
#
#   test-celery      Check the guarantees with real Celery workers, in every set-up. Pass pytest options in ARGS.
#   test-kafka       Run the tests that need Java: a real Kafka broker, Spring, Kafka Connect and Kafka Streams.
#   test-machines    Silence the database, a web server, a worker and the broker in turn, or one with ONLY=name.
#   test-mutations   Drop random conditions from the SQL, and list those whose removal no test notices.
#   screenshots      Regenerate the pictures in docs/images from the demo. It needs Chromium and fonts-inter.
#   system-packages  As root on Debian, install the programs that some tests need, such as Chromium and RabbitMQ.
#   rabbitmq4        Install RabbitMQ 4 from conda-forge with micromamba. Its tests are skipped without it.
#   kafka            Fetch Kafka and Spring with Maven. It needs JDK 25 and Maven 3.10. Their tests are skipped without it.
.DEFAULT_GOAL := run
.PHONY: run install test test-all test-celery test-machines lint bench soak recovery clean system-packages rabbitmq4
.PHONY: kafka test-kafka java screenshots dist retest retest-stop coverage ci-tools test-mutations

# Without cached bytecode, each of the processes that the tests start would compile the whole project.
unexport PYTHONDONTWRITEBYTECODE

# The demo stays out of your own servers. Third-party builds are the last resort on a machine without any.
export DEADLETTERS_DEMO ?= $(if $(DATABASE_URL)$(DATABASE_URL_FILE)$(CELERY_BROKER_URL)$(CELERY_BROKER_URL_FILE),off,on)
export DEADLETTERS_THIRD_PARTY_SERVERS ?= on

PYTHONS = python3 python3.15
PY = .venv/bin/python
SERVICES = $(PY) -m deadletters.standalone services --
PYTEST = $(SERVICES) $(PY) -m pytest -n 2 --dist worksteal
QUICK_TESTS = $(shell grep ^tests/ tests/quick.txt)
RUNNABLE = .venv/.installed-run
INSTALLED = .venv/.installed-dev

# Creates the directory $(1) with the packages $(2).
define conda_forge
@command -v micromamba >/dev/null || { echo "Installing $(2) needs micromamba." >&2; exit 1; }
micromamba create --yes --quiet --override-channels --channel conda-forge --prefix "$(CURDIR)/$(1)" $(2) >/dev/null
endef

run: $(RUNNABLE)
	@$(PY) -m deadletters.standalone run

install: $(INSTALLED)

test: $(INSTALLED)
	@$(PYTEST) -m "not slow and not exhaustive" -o testpaths="$(QUICK_TESTS)" $(ARGS); \
	  status=$$?; tests/system-packages.sh; exit $$status

test-all: $(INSTALLED)
	@$(PYTEST) -m "not exhaustive" $(ARGS); status=$$?; tests/system-packages.sh; exit $$status

retest: $(INSTALLED)
	@$(PY) -m tests.retest run $(ARGS)

retest-stop:
	@[ ! -d .retest ] || $(PY) -m tests.retest stop

coverage: $(INSTALLED)
	@$(PYTEST) -m "not slow and not exhaustive" --cov --cov-report=term --cov-report=html $(ARGS)

test-celery: $(INSTALLED)
	@$(PYTEST) tests/system/celery $(ARGS)

test-kafka: kafka $(INSTALLED)
	@$(PYTEST) -m "kafka and not exhaustive" $(ARGS)

test-mutations: $(INSTALLED)
	@$(SERVICES) $(PY) -m tests.mutation $(ARGS)

test-machines: $(INSTALLED)
	@$(PY) -m tests.bench.machines $(ONLY) $(ARGS)

system-packages:
	@tests/system-packages.sh install

rabbitmq4: .venv-rabbitmq4/bin/rabbitmq-server

.venv-rabbitmq4/bin/rabbitmq-server:
	$(call conda_forge,.venv-rabbitmq4,rabbitmq-server=4.2)

ci-tools: .venv-tools/bin/actionlint

.venv-tools/bin/actionlint:
	$(call conda_forge,.venv-tools,actionlint docker-compose shellcheck)

kafka: java .venv-kafka/apache/.installed .venv-kafka/spring/.installed

java:
	@for program in java javac mvn; do \
	  command -v $$program >/dev/null || { echo "$$program is missing. The Kafka tests need JDK 25 and Maven 3.10." >&2; exit 1; }; \
	done

.venv-kafka/%/.installed: tests/contrib/kafka/java/%/pom.xml | java
	@echo "Fetching the Java libraries into $(@D) (once) ..."
	@rm -rf $(@D)
	@mvn --batch-mode --quiet --strict-checksums --file $< -DincludeScope=runtime -DoutputDirectory="$(CURDIR)/$(@D)" \
	  org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies
	@touch $@

lint: $(INSTALLED)
	$(PY) -m ruff format --check .
	$(PY) -m ruff check .
	.venv/bin/complexipy
	find templates deadletters/contrib -name '*.html' -exec .venv/bin/djade --check --target-version 6.0 {} +
	$(PY) -c 'from importlinter.cli import lint_imports_command; lint_imports_command()' --no-cache
	$(PY) -m tests.import_cycles
	DEADLETTERS_DEMO=on $(SERVICES) $(PY) -m mypy
	DEADLETTERS_HTTPS=on DEADLETTERS_CAPTURE_CELERY=off $(SERVICES) $(PY) manage.py check --deploy --fail-level WARNING
	$(SERVICES) $(PY) manage.py makemigrations --check --dry-run
	$(PY) -m mkdocs build --strict

# Each wheel is built from its sdist, with the locked version of Hatchling.
dist: $(INSTALLED)
	rm -rf dist
	$(PY) -m build --no-isolation --outdir dist/deadletters .
	$(PY) -m build --no-isolation --outdir dist/deadletters-client deadletters/client
	$(PY) -m twine check --strict dist/*/*

bench: $(INSTALLED)
	@DEADLETTERS_DEMO=off $(PY) -m deadletters.standalone services --durable -- $(PY) -m tests.bench $(ONLY) $(ARGS)

soak: $(INSTALLED)
	@$(SERVICES) $(PY) -m tests.bench.soak $(ARGS)

recovery: $(INSTALLED)
	@$(SERVICES) $(PY) -m tests.bench.recovery $(ARGS)

screenshots: $(INSTALLED)
	@$(PY) -m tests.screenshots

clean:
	rm -rf .venv .venv-* .retest build dist .complexipy_cache .mypy_cache .ruff_cache .pytest_cache .hypothesis
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

$(RUNNABLE): requirements-run.lock requirements-uv.lock pyproject.toml
	@.ci/install run $(PYTHONS)
	@touch $@

$(INSTALLED): $(RUNNABLE) requirements.lock
	@.ci/install dev
	@touch $@
