# The tasks of this tree; `make` lists them.
#
# Set-up is automatic: system packages, then the virtual environment. It is repeated only when
# setup.cfg changes, and needs no network if all requirements are installed.

PYTHON ?= python3
DIR ?= ./tide
MNT ?= ./mnt
SEEDS ?= 20
MINUTES ?= 30
BIN := .venv/bin
READY := .venv/.ready
READY_TO_TEST := .venv/.ready-to-test
READY_TO_TEST_FULL := .venv/.ready-to-test-full

# The tests start thousands of processes: with this variable set, each would recompile the tree.
unexport PYTHONDONTWRITEBYTECODE

help:
	@echo 'make mount      set up what is missing, then mount $(DIR) on $(MNT)'
	@echo 'make umount     unmount $(MNT)'
	@echo 'make test       the quick tier of tests (with real mounts where there is a /dev/fuse)'
	@echo 'make test-full  the full tier: AREA=client runs one part of tests/, and RESUME=1 continues a run'
	@echo 'make test-exhaustive  the complete enumerations, which take hours; also with AREA and RESUME'
	@echo 'make test-readme      the commands of the README, in a copy of this tree'
	@echo 'make test-guest reboots, suspend and older kernels, in an emulated Debian (root)'
	@echo 'make check      style, types, import rules, and the manual'
	@echo 'make docs       build the manual as a site in build/site'
	@echo 'make reference  regenerate the reference pages from the code'
	@echo 'make csi-spec   compile the vendored interface definition of CSI'
	@echo 'make simulate   a cluster with faults, in one process: SEEDS=$(SEEDS)'
	@echo 'make soak       stress tests and simulator seeds: MINUTES=$(MINUTES), and MODES=strict,nfs for some modes'
	@echo 'make campaign   hours of real programs and real kills on real mounts (root; fio, stress-ng)'
	@echo 'make bench      measure $(MNT) beside a local directory: BENCH="--quick" for a short one'

mount: mounted
	@echo
	@echo 'Try next:  . $(BIN)/activate   # put `tidefs` on the PATH of this shell'
	@echo '           cp -a README.md docs $(MNT)/ && ls -l $(MNT)'
	@echo '           make umount$(if $(filter-out ./mnt,$(MNT)), MNT=$(MNT))'
	@echo '           tidefs semantics $(DIR) --report modes.html'

mounted: $(READY)
	@mkdir -p $(MNT)
	@if mountpoint -q $(MNT); then echo '$(MNT) is already mounted'; \
	else $(BIN)/tidefs mount $(DIR) $(MNT); fi

umount: $(READY)
	@$(BIN)/tidefs umount $(MNT)

# Half of the tests mostly wait for servers and mounts, so there are more workers than processors.
# tests/conftest.py distributes the tests.
WORKERS ?= 4
PYTEST = $(BIN)/pytest --numprocesses $(WORKERS) --dist loadgroup --no-loadscope-reorder \
    --durations 25 --junitxml build/$@.xml --journal=build/$@.journal \
    $(if $(filter-out 0,$(RESUME)),--resume) $(addprefix tests/,$(AREA:tests/%=%))

# `make check` runs the tests that only read the source and the manual.
STATIC_TESTS := tests/tidy tests/docs/test_reference.py tests/docs/test_pages.py

test: $(READY_TO_TEST)
	$(PYTEST) --tier=quick $(STATIC_TESTS:%=--ignore=%)

test-readme: $(READY_TO_TEST)
	$(BIN)/pytest 'tests/docs/test_readme.py::test_the_readme[root]'

# Debian's rclone is too old, so the programs of conda-forge come first. Each test that passes
# deletes its directory at once, because the logs of all clusters would take about 30 GiB.
test-full: export PATH := $(CURDIR)/build/conda/bin:$(PATH):/usr/sbin:$(CURDIR)/build/prometheus/usr/bin
test-full: $(READY_TO_TEST_FULL)
	@PYTHON=$(BIN)/python deploy/system-packages full
	@PYTHON=$(BIN)/python deploy/system-packages exports build/exports
	@PYTHON=$(BIN)/python deploy/system-packages prometheus build/prometheus
	@PYTHON=$(BIN)/python deploy/system-packages postgresql build/postgresql
	@PYTHON=$(BIN)/python deploy/system-packages conda "$(CURDIR)/build/conda"
	$(PYTEST) --tier=full -o tmp_path_retention_policy=failed

test-exhaustive: $(READY_TO_TEST)
	$(PYTEST) --tier=exhaustive -o tmp_path_retention_policy=failed

test-guest: export PATH := $(PATH):/usr/sbin
test-guest: $(READY_TO_TEST)
	@PYTHON=$(BIN)/python deploy/system-packages guest
	$(BIN)/python tests/guest/disks.py
	$(BIN)/pytest --durations 0 --junitxml build/$@.xml tests/guest

check: $(READY_TO_TEST) build/import/tidefs
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy $$($(BIN)/python tests/tidy/packages.py)
	$(BIN)/lint-imports --no-logo
	$(BIN)/pytest $(STATIC_TESTS)
	$(BIN)/mkdocs build --strict

docs: $(READY_TO_TEST)
	$(BIN)/mkdocs build --strict
	@echo 'To read and search the manual:  $(BIN)/mkdocs serve'

reference: $(READY_TO_TEST)
	$(BIN)/python tests/docs/reference.py

csi-spec: | .venv/bin/python
	$(BIN)/pip install -q grpcio-tools==1.86.0
	$(BIN)/python -m grpc_tools.protoc --proto_path=deploy/kubernetes/csi/spec \
	    --descriptor_set_out=deploy/kubernetes/csi/spec/csi.binpb csi.proto

simulate: $(READY_TO_TEST)
	$(BIN)/python tests/sim/run.py --seeds $(SEEDS)

soak: $(READY_TO_TEST)
	$(BIN)/python tests/campaign/soak.py --minutes $(MINUTES) --modes '$(MODES)'

# Any source distribution will do; Django's is large, and has files of every size.
TARBALLS := build/tarballs
$(TARBALLS): | .venv/bin/python
	$(BIN)/pip download -q --no-deps --no-binary :all: --dest $@.new django
	@mv $@.new $@

campaign: $(READY_TO_TEST) | $(TARBALLS)
	$(BIN)/python tests/campaign/acceptance.py all --tarball $$(ls $(TARBALLS)/*.tar.gz | head -1)

bench: mounted
	$(BIN)/python tests/bench/table.py $(MNT) --label tidefs $(BENCH) \
	    --remount '$(BIN)/tidefs umount $(MNT) && $(BIN)/tidefs mount $(DIR) $(MNT)'

# mypy finds the package through this link: the root of the tree is the package itself.
build/import/tidefs:
	@mkdir -p build/import
	@ln -sfn ../.. build/import/tidefs

.venv/bin/python:
	@PYTHON=$(PYTHON) deploy/system-packages
	$(PYTHON) -m venv .venv

# The kernel driver needs Linux 5.13 (client/fuse/protocol/negotiation.py); pyfuse3 serves older ones.
EXTRA := $(shell printf '5.13\n%s\n' "$$(uname -r)" | sort -CV || echo pyfuse3)

$(READY): setup.cfg pyproject.toml | .venv/bin/python
	@PYTHON=$(BIN)/python deploy/system-packages $(EXTRA)
	@deploy/install-into $(BIN)/python '.$(EXTRA:%=[%])'
	@touch $@

$(READY_TO_TEST): setup.cfg pyproject.toml | .venv/bin/python
	@PYTHON=$(BIN)/python deploy/system-packages pyfuse3
	@deploy/install-into $(BIN)/python '.[test]'
	@touch $@ $(READY)

$(READY_TO_TEST_FULL): $(READY_TO_TEST)
	@deploy/install-into $(BIN)/python '.[test,test-full]'
	@touch $@

.PHONY: help mount mounted umount test test-readme test-full test-exhaustive test-guest check docs reference csi-spec simulate soak campaign bench
