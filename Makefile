# kvfs: build, test, install. `make help` lists the targets.
#
# All output goes below build/, with a directory for each sanitizer, so that objects never mix:
#     make                           build/bin/{kvcored,kvsentinel,kvproxy,kv,kvfs,mount.kvfs}, build/libexec/kvfs/kv-copy
#     make SAN=address,undefined     build/san-address,undefined/bin/...
#     make CC=aarch64-linux-gnu-gcc  build/aarch64-linux-gnu/bin/...; AR and PKG_CONFIG get the same prefix
# Sources are found by directory, so a new file needs no line here.
# Every target first installs the Debian packages that it lacks (scripts/install), and checks their versions
# (scripts/build-check).

PREFIX ?= /usr/local
# Some shells leave the ~ of PREFIX=~/.local, which must not reach the configuration files.
override PREFIX := $(if $(filter ~%,$(PREFIX)),$(shell echo $(PREFIX)),$(PREFIX))
# mount(8) looks for helpers only in /sbin. With a private prefix, nothing is installed outside the prefix.
SYSTEM_PREFIX := $(filter /usr /usr/local,$(PREFIX))
SBINDIR ?= $(if $(SYSTEM_PREFIX),/usr/sbin,$(PREFIX)/sbin)
SYSCONFDIR ?= $(if $(SYSTEM_PREFIX),/etc,$(PREFIX)/etc)
LOCALSTATEDIR ?= $(if $(SYSTEM_PREFIX),/var,$(PREFIX)/var)
# Tests, benchmarks and demos must not read this host's kvfs-client.conf(5), or use its cached addresses.
export KV_CONFIG :=
export KV_ADDRESS_CACHE :=
FUZZ_SECONDS ?= 20
FUZZ_DEFINES := -DSLOTS=16
# V=1 shows the commands.
Q := $(if $(V),,@)

# The target of a cross compiler, taken from its name: aarch64-linux-gnu for CC=aarch64-linux-gnu-gcc.
CROSS := $(filter-out $(shell uname -m)-%,$(shell echo '$(notdir $(CC))' | grep -oE '\w+(-\w+)?-linux-gnu\w*-gcc' | sed 's/-gcc$$//'))
PKG_CONFIG ?= $(CROSS:=-)pkg-config
ifeq ($(origin AR),default)
AR := $(CROSS:=-)ar
endif

SAN :=
BUILD := build$(addprefix /,$(CROSS))$(if $(SAN),/san-$(SAN))
BIN := $(BUILD)/bin
# Helper programs of kv, which finds them in ../libexec/kvfs relative to its own directory.
LIBEXEC := $(BUILD)/libexec/kvfs

ifeq ($(MAKELEVEL),0)
MAKEFLAGS += -j$(shell nproc)
endif
# Several targets (`make clean check`) run in sequence.
ifneq ($(word 2,$(MAKECMDGOALS)),)
.NOTPARALLEL:
endif
.DELETE_ON_ERROR:
.SECONDARY:

# --- flags -------------------------------------------------------------------------------------------

# pkg-config may not be installed yet when this file is read, so each query runs at its first use and is then cached.
pkg_config = $(eval $1 := $(shell $(PKG_CONFIG) $2))$($1)
# The pkg-config name is msgpack-c since version 6, and msgpack before. Lua is lua5.4 on Debian, and lua on Fedora.
CORE_PACKAGES := libuv $$($(PKG_CONFIG) --exists msgpack-c && echo msgpack-c || echo msgpack) \
	jansson libxxhash libisal liburing libarchive libssl libcrypto libcrypt libmicrohttpd \
	$$($(PKG_CONFIG) --exists lua5.4 && echo lua5.4 || echo lua)
CORE_CFLAGS = $(call pkg_config,CORE_CFLAGS,--cflags $(CORE_PACKAGES))
CORE_LIBS = $(call pkg_config,CORE_LIBS,--libs $(CORE_PACKAGES))
FUSE_CFLAGS = $(call pkg_config,FUSE_CFLAGS,--cflags fuse3)
FUSE_LIBS = $(call pkg_config,FUSE_LIBS,--libs fuse3)
CURL_CFLAGS = $(call pkg_config,CURL_CFLAGS,--cflags libcurl)
CURL_LIBS = $(call pkg_config,CURL_LIBS,--libs libcurl)
TEST_CFLAGS = $(call pkg_config,TEST_CFLAGS,--cflags cmocka)
TEST_LIBS = $(call pkg_config,TEST_LIBS,--libs cmocka)
# The sanitizers replace the allocator.
MALLOC_LIBS = $(if $(SAN),,$(call pkg_config,MALLOC_LIBS,--libs jemalloc))

CFLAGS ?= -O2 -g
# Optimized, most unit tests take longer to compile than to run. -O1 halves the compile time of the simulators.
UNIT_CFLAGS := -O0 -g1
SIM_CFLAGS := -O1 -g1
# Only check-clang sets this, for TREE_SOURCES.
TREE_CFLAGS :=
# Without debug data, gold links a test program in a fifth of the time. The reports of a sanitizer need that data.
UNIT_LDFLAGS := $(if $(SAN)$(CROSS),,-Wl,-S $(if $(shell command -v ld.gold),-fuse-ld=gold))
# cmocka 2 deprecates assert_in_range, and cmocka 1 lacks its replacements.
TEST_DEFINES := -DCMOCKA_DISABLE_DEPRECATION_WARNINGS
# CI sets WERROR=yes. It is not the default, because a newer compiler with a new warning must not stop a user's build.
WARNINGS := -Wall -Wextra -Wshadow -Wstrict-prototypes -Wmissing-prototypes $(if $(WERROR),-Werror)
SAN_FLAGS := $(if $(SAN),-fsanitize=$(SAN) $(if $(filter-out thread,$(SAN)),-fno-sanitize-recover=all))
# With gcc's two shared runtimes, the undefined-behaviour sanitizer ignores log_path, and a daemon's report is lost.
SAN_STATIC = $(if $(and $(findstring address,$(SAN)),$(findstring undefined,$(SAN))), \
	$(if $(findstring clang,$(shell $(CC) --version)),,-static-libasan -static-libubsan))
COMPILE = $(CC) -std=c11 -D_GNU_SOURCE -I. $(CPPFLAGS) $(CFLAGS) -fno-omit-frame-pointer $(WARNINGS) $(SAN_FLAGS)
# --as-needed: each program loads only the libraries that it uses.
LINK = $(CC) -pthread $(CFLAGS) -Wl,--as-needed $(LDFLAGS) $(SAN_FLAGS)

# --- version -----------------------------------------------------------------------------------------

VERSION := $(shell sed -n 's/^.define KVFS_VERSION "\(.*\)"$$/\1/p' kvcore/base/version.h)
# Empty in a tarball, even one that is unpacked inside another repository, unless the caller sets KVFS_COMMIT.
ifneq ($(wildcard .git),)
KVFS_COMMIT := $(shell git --no-optional-locks describe --always --abbrev=12 --exclude='*' --dirty=.modified 2>/dev/null)
endif

# --- sources and products ----------------------------------------------------------------------------

SOURCES := $(sort $(shell find $(wildcard kvcore replica sentinel fsd tests) -name '*.[ch]'))
# The objects of the sources that match one of the patterns.
objects = $(patsubst %.c,$(BUILD)/obj/%.o,$(filter %.c,$(filter $1,$(SOURCES))))
# The sources below tests/ whose file name matches one of the patterns.
tests_named = $(foreach source,$(filter tests/%,$(SOURCES)),$(if $(filter $1,$(notdir $(source))),$(source)))
# The unit tests and simulators with these names, in whichever directory they are.
test_programs = $(patsubst %.c,$(BUILD)/%,$(call tests_named,$(addsuffix .c,$1)))

MAINS := $(call objects,%/main.c kvcore/cli/kv.c kvcore/cli/exec_helper.c)
CORE := $(filter-out $(MAINS),$(call objects,kvcore/% replica/% sentinel/%))
FSD := $(filter-out $(MAINS),$(call objects,fsd/%))
LIBKVCORE := $(BUILD)/libkvcore.a
LIBKVFS := $(BUILD)/libkvfs.a
PROGRAMS := $(addprefix $(BIN)/,kvcored kvsentinel kvproxy kv kvfs mount.kvfs) $(LIBEXEC)/kv-copy

# Code that several tests share: fixtures, models and simulations.
LIBTESTS := $(BUILD)/libtests.a
SHARED := $(filter-out $(call objects,$(call tests_named,test_% simulate% fuzz_%)), \
	$(call objects,tests/support/% tests/sim/% tests/fuzz/%))
UNIT_TESTS := $(call test_programs,test_%)
FUZZERS := $(call test_programs,fuzz_%)
COHERENCE_TOOLS := $(patsubst %.c,$(BUILD)/%,$(wildcard tests/coherence/*.c))
REDIS_TOOLS := $(patsubst %.c,$(BUILD)/%,$(wildcard tests/redis_mount/*.c))
BENCH_TOOLS := $(patsubst %.c,$(BUILD)/%,$(wildcard tests/bench/*.c))
SOAK_SIMULATOR := $(BUILD)/tests/soak/simulated_mounts

# --- targets -----------------------------------------------------------------------------------------

.PHONY: all test-programs dev-programs run cluster stop check check-clang coverage coverage-run crash failover \
	cluster-faults simulate coherence differ stress soak bench lint fmt fuzz fuzz-run install uninstall deb check-kernel \
	check-packages check-containers compile_commands.json clean help packages

all: $(PROGRAMS)

test-programs: all $(UNIT_TESTS) $(COHERENCE_TOOLS) $(REDIS_TOOLS)

# Every program but the fuzzers, which need clang.
dev-programs: test-programs $(call test_programs,simulate%) $(BENCH_TOOLS) $(SOAK_SIMULATOR)

help:
	@echo 'make                 build the programs into $(BIN)'
	@echo 'make run             mount a private store at ./mnt, until make stop'
	@echo 'make cluster         the same with three nodes and three sentinels; SHARDS=3 for a cluster'
	@echo 'make install         install into $(PREFIX) (PREFIX=, DESTDIR=); make uninstall'
	@echo 'make deb             build Debian packages into build/deb'
	@echo 'make clean           remove build/'
	@echo
	@echo 'make check           run the tests; LONG=yes adds the slow ones, and SEED= replaces the fixed seed'
	@echo '                     TESTS="tests/cli/kv.bats build/tests/unit/tree/test_dir" selects some'
	@echo '                     SAN=address,undefined or SAN=thread runs them under sanitizers'
	@echo 'make check-clang     run the main unit tests and the fuzz corpus with clang, ASan and UBSan (TESTS=)'
	@echo 'make coverage        run the tests, and report the lines that they execute (TESTS=, LONG=)'
	@echo 'make check-kernel    run the tests of the mount on Debian kernels in qemu (KERNELS=, TESTS=)'
	@echo 'make lint            check the style and the layering; make fmt formats the sources'
	@echo '                     make compile_commands.json describes the build to editors'
	@echo 'make bench           run the benchmarks, also against other servers (ON="store large", VALKEY=)'
	@echo
	@echo 'make differ          compare random system calls on a mount and on tmpfs (SECONDS=, SEED=, OPTIONS=)'
	@echo 'make coherence       check the cache coherence of several mounts and clients (SECONDS=, SEED=, OPTIONS=)'
	@echo '                     FAULTS="stop cut link server mount crash upgrade" injects faults; USERS=yes adds users'
	@echo '                     SHARDS=3 REPLICAS=1 LEASE=5 FAULTS="spread move primary": in spread directories'
	@echo 'make stress          run fio, dbench, bonnie++ and stress-ng on mounts (SECONDS=, ON="embedded fio")'
	@echo 'make soak            run real programs on a full, spread cache, with failovers and migrations (SECONDS=1800)'
	@echo '                     then kill, freeze and throttle 20 mounts in turn (SECONDS=300); ON=fleet: only that'
	@echo '                     then run uv, Go and cargo on a full cache (RUNS=200); ON=packages or ON="go cargo": only that'
	@echo '                     ON=large-fleet: instead start 1,000 simulated mounts and fail over; needs root (MOUNTS=)'
	@echo 'make crash           kill stores under load (ROUNDS=100, SEED=)'
	@echo 'make failover        inject faults into a shard on three hosts; needs root (ROUNDS=100, SEED=)'
	@echo 'make cluster-faults  the same for a cluster on six hosts, with slot migrations'
	@echo '                     TLS=yes: either of the two with TLS, a user, a proxy and a traffic capture'
	@echo '                     ETCD=yes: failover with the register in etcd'
	@echo 'make simulate        simulate shards under virtual time (SEEDS=; SEED= is the first)'
	@echo '                     KIND=cluster: clusters, half of them with spread directories (SEEDS= or SECONDS=)'
	@echo '                     KIND=mount: mounts, with a model of the caches of the kernel (SEEDS= or SECONDS=)'
	@echo 'make fuzz            run every fuzz target (FUZZ_SECONDS=$(FUZZ_SECONDS), ON="frame script")'
	@echo 'make check-systemd   run the tutorial, power failures and reboots on hosts that boot systemd'
	@echo 'make check-members   change the members of a store under load, upgrade it, and kill its primary'
	@echo 'make check-releases  test upgrades and mixed versions with all earlier releases (TESTS=)'
	@echo 'make check-packages  build, mount and install on fresh Debian systems (RELEASES=)'
	@echo '                     ON="run deb install container oldest aarch64" selects parts'
	@echo 'make check-containers  test the Compose file and the Helm chart (ON="compose kubernetes")'

run: all
	@KV_BIN='$(BIN)' scripts/run

cluster: all
	@KV_BIN='$(BIN)' SHARDS='$(SHARDS)' scripts/cluster

stop:
	@scripts/stop

# Without SEED=, the checks use the tests' fixed seed, and each long run chooses and prints a fresh one.
GIVEN_SEED = $(if $(SEED),KV_TEST_SEED='$(SEED)')
print_seed = $(info make $@: SEED=$1 repeats this run)$1
RUN_SEED = $(or $(SEED),$(KV_TEST_SEED),$(call print_seed,$(shell shuf -i 1-999999999 -n 1)))

# With TESTS=, only the named unit tests are built, and for bats files the programs that they run.
NAMED_TESTS := $(patsubst ./%,%,$(TESTS) $(wildcard $(TESTS)))
BATS_TOOLS := $(COHERENCE_TOOLS) $(REDIS_TOOLS) $(call test_programs,test_busy_poll)
NAMED_PROGRAMS := $(filter $(NAMED_TESTS),$(UNIT_TESTS) $(FUZZERS)) $(if $(filter %.bats,$(NAMED_TESTS)),$(BATS_TOOLS))

RUN_TESTS = KV_BUILD='$(BUILD)' SAN='$(SAN)' KV_MOUNT_OPTIONS='$(OPTIONS)' $(GIVEN_SEED) tests/run $(TESTS)
# $(call tests_in,DIRECTORY,TESTS) renames the programs among TESTS for another build directory.
tests_in = $(patsubst $(BUILD)/tests/%,$1/tests/%,$2)

LONG_PROGRAMS := $(addprefix $(BUILD)/tests/,$(shell sed -n 's/\.c$$//p' tests/long-files 2>/dev/null))
SHORT_PROGRAMS := $(filter-out $(LONG_PROGRAMS),$(UNIT_TESTS)) $(BATS_TOOLS)

check coverage-run: all $(if $(TESTS),$(NAMED_PROGRAMS),$(if $(LONG),test-programs,$(SHORT_PROGRAMS)))

check:
	@$(RUN_TESTS)

# -O0 keeps the build short, but the random tests spend most of their time in TREE_SOURCES. tests/run replays the corpus
# of each fuzzer. The first command checks the sources that `make fuzz` compiles differently.
TREE_SOURCES := $(addprefix kvcore/,base/% containers/% tree/% persist/snapshot/% store/exec/%)
CLANG_TESTS := $(filter $(foreach part,tree store server fsd,$(BUILD)/tests/unit/$(part)/%),$(UNIT_TESTS)) $(FUZZERS)
check-clang: | packages
	@clang -fsyntax-only -std=c11 -D_GNU_SOURCE -I. $(FUZZ_DEFINES) $(CORE_CFLAGS) $(FUSE_CFLAGS) \
		$$(grep -rlw --include='*.c' SLOTS kvcore replica sentinel fsd tests/fuzz tests/support tests/sim)
	@$(MAKE) --no-print-directory BUILD=build/clang CC=clang CFLAGS='-O0 -g1' TREE_CFLAGS=-O1 SAN=address,undefined \
		TESTS='$(call tests_in,build/clang,$(or $(TESTS),$(CLANG_TESTS)))' check

coverage:
	@$(MAKE) --no-print-directory BUILD=build/coverage CFLAGS='-O0 --coverage' \
		TESTS='$(call tests_in,build/coverage,$(TESTS))' coverage-run

# The report is written even if a test fails. gcov prints a negative count for a few branches, which gcovr cannot parse.
coverage-run:
	@rm -rf $(BUILD)/report && mkdir $(BUILD)/report && find $(BUILD) -name '*.gcda' -delete
	@$(RUN_TESTS); status=$$?; \
		gcovr --gcov-ignore-parse-errors --exclude tests/ --exclude build/ --print-summary \
			--txt $(BUILD)/report/lines.txt --html-details $(BUILD)/report/index.html $(BUILD)/obj && \
		echo 'The report is $(BUILD)/report/index.html.' && exit $$status

check-kernel: all $(COHERENCE_TOOLS) $(REDIS_TOOLS) $(BUILD)/tests/bench/relay
	@KV_BUILD='$(BUILD)' KERNELS='$(KERNELS)' $(GIVEN_SEED) tests/kernel/run $(TESTS)

# Runs at least one round. The timeout allows for the last round and for a busy machine.
differ: SECONDS ?= 60
differ: all
	@KV_BUILD='$(BUILD)' SAN='$(SAN)' KV_DIFFER_SECONDS='$(SECONDS)' KV_TEST_SEED='$(RUN_SEED)' \
		KV_TEST_TIMEOUT_S=$$((2 * $(SECONDS) + 300)) KV_MOUNT_OPTIONS='$(OPTIONS)' tests/run \
		tests/mount/workloads/random_calls$(if $(OPTIONS),_over_unix).bats \
		tests/mount/workloads/random_calls_two_mounts_over_unix.bats && \
		grep '^# .*rounds' '$(BUILD)'/test-logs/*random_calls*.tap

# Faults to inject (tests/coherence/faults.py): FAULTS="stop cut link server mount" on one node,
# REPLICAS=2 FAULTS="handover primary pause replica" on a shard, SHARDS=3 REPLICAS=1 FAULTS="move primary" on a cluster.
# With the fault `spread`, all rounds are in spread directories.
# SENTINELS=yes adds sentinels, PROXY=yes kvproxy, and USERS=yes users with different permissions. LEASE is in seconds.
# OPTIONS are mount options; with OPTIONS=submounts the mounts behave as on a kernel before Linux 6.16.
# EMBEDDED=yes checks one mount with an embedded store, by default with OPTIONS=direct_io.
coherence: SECONDS ?= 60
coherence: all
	@KV_BIN='$(CURDIR)/$(BIN)' PYTHONDONTWRITEBYTECODE=1 /usr/bin/python3 tests/coherence/run.py --seconds '$(SECONDS)' \
		--seed '$(RUN_SEED)' $(if $(REPLICAS),--replicas $(REPLICAS)) $(if $(SENTINELS),--sentinels) \
		$(if $(LEASE),--lease $(LEASE)) $(if $(SHARDS),--shards $(SHARDS)) $(if $(PROXY),--proxy) \
		$(if $(EMBEDDED),--embedded) $(if $(SUBDIR),--subdir) \
		$(if $(USERS),--users) $(if $(OPTIONS),--mount-options '$(OPTIONS)') $(if $(FAULTS),--faults $(FAULTS))

# ON="embedded fio" selects mounts and tools.
stress: all
	@KV_BIN='$(CURDIR)/$(BIN)' STRESS_SECONDS='$(or $(SECONDS),5)' tests/stress/run $(ON)

# ON="joblib keys" runs some programs of the first part, ON=fleet the second part, and ON=packages or ON="go cargo" the
# third. SECONDS applies to each of the first two parts, and RUNS to the third. ON=large-fleet needs root, so it runs
# only if it is named.
SOAK_TOOLS = $(filter uv go go-modcacherw cargo,$(ON))
SOAK_PROGRAMS = $(filter-out fleet large-fleet packages $(SOAK_TOOLS),$(ON))
SOAK_SECONDS = $(if $(SECONDS),--seconds '$(SECONDS)')
run_soak = KV_BIN='$(CURDIR)/$(BIN)' SAN='$(SAN)' /usr/bin/python3 -B tests/soak/$1.py --seed '$(RUN_SEED)'
soak: all $(if $(filter large-fleet,$(ON)),$(SOAK_SIMULATOR))
ifneq ($(filter large-fleet,$(ON)),)
	@$(call run_soak,large_fleet) $(SOAK_SECONDS) $(if $(MOUNTS),--mounts '$(MOUNTS)') --logs '$(BUILD)/soak/large-fleet'
endif
ifneq ($(if $(ON),$(SOAK_PROGRAMS),all),)
	@$(call run_soak,run) $(SOAK_SECONDS) --logs '$(BUILD)/soak' $(if $(SOAK_PROGRAMS),--programs $(SOAK_PROGRAMS))
endif
ifneq ($(filter fleet,$(or $(ON),fleet)),)
	@$(call run_soak,fleet) $(SOAK_SECONDS) --logs '$(BUILD)/soak/fleet'
endif
ifneq ($(filter packages $(SOAK_TOOLS),$(or $(ON),packages)),)
	@$(call run_soak,packages) $(if $(RUNS),--runs '$(RUNS)') --logs '$(BUILD)/soak/packages' \
		$(if $(SOAK_TOOLS),--programs $(SOAK_TOOLS))
endif

# ROUNDS is the number of kills of each kind.
ROUNDS ?= 100
crash: all
	@KV_BUILD='$(BUILD)' SAN='$(SAN)' ROUNDS='$(ROUNDS)' KV_TEST_SEED='$(RUN_SEED)' KV_TEST_TIMEOUT_S=86400 \
		tests/run tests/crash/crash.bats tests/crash/crash_mounted.bats

# FAULTS="kill pause" selects faults from tests/failover/injection.py. rounds.log shows the progress.
failover: all
	@rm -rf '$(BUILD)/failover' && echo 'the logs are in $(BUILD)/failover'
	@KV_BUILD='$(BUILD)' SAN='$(SAN)' KV_FAILOVER_ROUNDS='$(ROUNDS)' KV_FAILOVER_FAULTS='$(FAULTS)' KV_TEST_SEED='$(RUN_SEED)' \
		KV_FAILOVER_TLS='$(filter-out no,$(TLS))' KV_FAILOVER_LOGS='$(CURDIR)/$(BUILD)/failover' \
		KV_FAILOVER_ETCD='$(filter-out no,$(ETCD))' KV_TEST_TIMEOUT_S=86400 tests/run tests/failover/failover.bats \
		$(if $(filter-out no,$(TLS)),tests/failover/tls_rollout.bats) && \
		grep -hv '^kv: watch: ' '$(BUILD)'/failover/*/output

# The same for a cluster on six hosts. The FAULTS are listed in tests/failover/sharded.py.
cluster-faults: all
	@rm -rf '$(BUILD)/failover' && echo 'the logs are in $(BUILD)/failover'
	@KV_BUILD='$(BUILD)' SAN='$(SAN)' KV_FAILOVER_ROUNDS='$(ROUNDS)' KV_FAILOVER_FAULTS='$(FAULTS)' KV_TEST_SEED='$(RUN_SEED)' \
		KV_FAILOVER_TLS='$(filter-out no,$(TLS))' KV_FAILOVER_LOGS='$(CURDIR)/$(BUILD)/failover' \
		KV_TEST_TIMEOUT_S=86400 tests/run tests/failover/sharded.bats && \
		grep -hv '^kv: watch: ' '$(BUILD)'/failover/*/output

# Simulates shards under virtual time. SEED=n is the first seed.
SEEDS ?= 10000
simulate: $(call test_programs,simulate$(addprefix _,$(filter cluster mount,$(KIND))))
	@$< $(if $(SECONDS),--seconds '$(SECONDS)','$(SEEDS)') '$(RUN_SEED)'

# Not part of check, because it bootstraps whole Debian systems. RELEASES="trixie" selects some.
check-packages: | packages
	@PARTS='$(ON)' tests/packages/run $(RELEASES)

check-containers: $(PROGRAMS)
	@tests/containers/run $(BUILD)/bin build/container-host $(ON)

# ON="tutorial guides" selects parts.
.PHONY: check-members
check-members:
	@KV_TEST_JOBS=1 $(MAKE) --no-print-directory LONG=yes \
		TESTS='$(strip tests/cluster/saved_members.bats tests/cli/setup_repairs.bats \
		tests/docs/members.bats tests/docs/clients.bats tests/docs/guides.bats tests/released/upgrade_setup.bats)' check

# The timeout allows for the builds of the releases.
.PHONY: check-releases
check-releases:
	@KV_ALL_RELEASES=yes KV_TEST_TIMEOUT_S=3600 $(MAKE) --no-print-directory LONG=yes \
		TESTS='$(or $(TESTS),$(sort $(shell grep -rlE --include='*.bats' 'released/|^load release' tests)))' check

.PHONY: check-systemd
check-systemd: all
	@scripts/install systemd
	@KV_BIN='$(abspath $(BIN))' tests/systemd/run $(ON)

# ON="store large" selects parts. VALKEY=PATH names the peer, and KV_BIN=DIRECTORY measures other programs.
bench: all $(BENCH_TOOLS)
	@KV_BIN='$(abspath $(or $(KV_BIN),$(BIN)))' KV_BUILD='$(BUILD)' scripts/bench $(ON)

lint: all
	@KV_BIN='$(BIN)' scripts/lint

fmt: | packages
	@clang-format -i $(SOURCES)

compile_commands.json: | packages
	@$(MAKE) -n -B -o packages V=1 $(call objects,%) | scripts/compile-commands >$@

fuzz:
	@$(MAKE) --no-print-directory CC=clang SAN=fuzzer-no-link,address,undefined CFLAGS='-O2 -g $(FUZZ_DEFINES)' fuzz-run

# The seed corpus is in tests/fuzz/corpus/NAME/. New inputs that a run finds stay below build/.
fuzz-run: $(if $(ON),$(addprefix $(BUILD)/tests/fuzz/fuzz_,$(ON)),$(FUZZERS))
	@set -e; for fuzzer in $^; do \
		name=$${fuzzer##*/fuzz_}; found=$(BUILD)/corpus/$$name; given=tests/fuzz/corpus/$$name; \
		mkdir -p $$found; \
		echo "fuzzing $$name for $(FUZZ_SECONDS) s"; \
		$$fuzzer -max_total_time=$(FUZZ_SECONDS) -print_final_stats=1 -verbosity=0 \
			-artifact_prefix=$(BUILD)/ $$found $$given; \
	done

# dpkg-buildpackage writes into the parent of its build directory. The version includes the build time, so that apt-get
# treats each build as an upgrade.
DEB := build/deb
deb: | packages
	@rm -rf $(DEB) && mkdir -p $(DEB)/kvfs
	@cp -R $(filter-out build cluster data mnt tests,$(wildcard *)) $(DEB)/kvfs
	@sed -i "1s/(.*)/($(VERSION)+$$(date -u +%Y%m%d%H%M%S))/" $(DEB)/kvfs/debian/changelog
	cd $(DEB)/kvfs && KVFS_COMMIT='$(KVFS_COMMIT)' dpkg-buildpackage --build=binary --no-sign
	@rm -r $(DEB)/kvfs && ls $(DEB)/*.deb

clean:
	rm -rf build

# $(call for_goals,GOALS,TEXT) is TEXT if one of GOALS is being made.
for_goals = $(if $(filter $1,$(MAKECMDGOALS)),$2)
PACKAGE_GROUPS := $(sort $(call for_goals,check coverage-run,$(if $(LONG)$(TESTS),test,short)) \
	$(call for_goals,check-kernel coherence crash differ failover cluster-faults stress soak,test) \
	$(filter bench stress soak,$(MAKECMDGOALS)) $(call for_goals,lint fmt,lint) $(call for_goals,fuzz% check-clang,fuzz) \
	$(call for_goals,check coverage-run,$(if $(LONG),long)) $(call for_goals,coverage-run,coverage) \
	$(call for_goals,check-kernel,kernel) $(call for_goals,deb check-packages check-containers,packages))
UNIT_GROUP := $(call for_goals,check check-kernel coverage-run %-programs simulate bench fuzz% compile_commands.json \
	$(BUILD)/tests/%,unit)
DEMO_GROUP := $(call for_goals,run cluster,demo)
quote = '$(subst ','\'',$1)'
BUILD_CHECK := $(foreach name,CC CPPFLAGS CFLAGS PKG_CONFIG,$(name)=$(call quote,$($(name)))) scripts/build-check $(UNIT_GROUP)

# A single target, so that parallel jobs do not contend for the lock of the package database. Libraries that pass the
# check need no package, wherever they came from. This machine's packages are of no use to a cross compiler.
packages:
	@$(if $(PACKAGE_GROUPS),scripts/install $(PACKAGE_GROUPS))
	@$(BUILD_CHECK) 2>/dev/null || { $(if $(CROSS),,scripts/install build $(UNIT_GROUP) $(DEMO_GROUP);) $(BUILD_CHECK); }
	@$(if $(DEMO_GROUP),scripts/install demo || echo 'Continuing without these packages.')

# --- changed flags -------------------------------------------------------------------------------------

# Objects depend on compile.flags, and programs on link.flags. Each file holds the output of one of these commands, and
# is rewritten only when that changes. A new variable with compiler flags must be added here.
print_compile := { printf '%s\n' $(call quote,$(strip $(COMPILE) $(UNIT_CFLAGS) $(SIM_CFLAGS) \
	$(TREE_CFLAGS) $(TEST_DEFINES))); \
	LC_ALL=C $(CC) --version | head -n 1; $(PKG_CONFIG) --cflags $(CORE_PACKAGES) fuse3 libcurl; }
print_link := printf '%s\n' $(call quote,$(strip $(LINK) $(UNIT_LDFLAGS) $(AR)))
changed_flags = $(shell $(print_$1) 2>/dev/null | cmp -s - $(BUILD)/$1.flags || echo $(BUILD)/$1.flags)

# sudo drops the environment, so `make install` installs what was built, unless it is given flags.
GIVEN_FLAGS := $(filter command environment,$(foreach name,CC CPPFLAGS CFLAGS LDFLAGS,$(origin $(name))))
ifneq ($(MAKECMDGOALS)$(GIVEN_FLAGS),install)
.PHONY: $(call changed_flags,compile) $(call changed_flags,link)
else ifneq ($(call changed_flags,compile),)
# A changed source would be compiled with other flags than the rest.
REJECT_MIXED_BUILD = $(if $(filter-out %/version.c,$<),$(if $(WAS_BUILT), \
	$(error $< must be recompiled, but the build had other flags: repeat that build, or run make, before make install)))
WAS_BUILT := $(wildcard $(BUILD)/compile.flags)
endif

$(BUILD)/compile.flags $(BUILD)/link.flags: | packages
	@mkdir -p $(@D) && rm -f $@ && $(print_$(basename $(@F))) >$@

# --- progress ------------------------------------------------------------------------------------------

# The first step counts all steps, with a dry run that starts no sub-make.
DRY_RUN = MAKEFLAGS=$(call quote,$(findstring B,$(filter-out -%,$(firstword $(MAKEFLAGS)))) -- $(MAKEOVERRIDES)) \
	$(MAKE) -n -o compile_commands.json MAKE=: STEP_TOTAL=0 $(MAKECMDGOALS)
STEP_TOTAL = $(eval STEP_TOTAL := $(shell $(DRY_RUN) 2>/dev/null | grep -c '^scripts/build-step'))$(STEP_TOTAL)
STEPS_STARTED :=
# $(call step,ACTION FILE) precedes a command.
step = $(if $(V),,$(eval STEPS_STARTED += x)@scripts/build-step $(words $(STEPS_STARTED)) $(STEP_TOTAL) $1 )

# --- build rules -------------------------------------------------------------------------------------

$(BUILD)/obj/fsd/%.o: override CPPFLAGS += $(FUSE_CFLAGS)
$(BUILD)/obj/sentinel/etcd/%.o: override CPPFLAGS += $(CURL_CFLAGS)
$(BUILD)/obj/tests/%.o: override CPPFLAGS += $(TEST_CFLAGS) $(FUSE_CFLAGS) $(TEST_DEFINES)
$(BUILD)/obj/tests/unit/%.o: CFLAGS += $(UNIT_CFLAGS)
$(BUILD)/obj/tests/sim/%.o: CFLAGS += $(SIM_CFLAGS)

$(BUILD)/obj/%.o: %.c $(BUILD)/compile.flags | packages
	@mkdir -p $(@D) $(REJECT_MIXED_BUILD)
	$(call step,cc $<)$(COMPILE) $(if $(filter $(TREE_SOURCES),$<),$(TREE_CFLAGS)) $(CORE_CFLAGS) -MMD -MP -c -o $@ $<

# A new commit recompiles only version.c. The stamp's name holds the commit, so a different commit has no stamp yet.
COMMIT_STAMP := $(BUILD)/commit/is-$(KVFS_COMMIT)
$(BUILD)/obj/kvcore/base/version.o: override CPPFLAGS += $(if $(KVFS_COMMIT),-DKVFS_COMMIT='"$(KVFS_COMMIT)"')
$(BUILD)/obj/kvcore/base/version.o: $(COMMIT_STAMP) $(if $(wildcard $(COMMIT_STAMP)),,new-commit)
.PHONY: new-commit
$(COMMIT_STAMP):
	@rm -rf $(@D) && mkdir -p $(@D) && touch $@

# The status page's files, as C strings. The directory is a prerequisite because a file may have been removed.
PAGE_ASSETS := $(sort $(wildcard kvcore/page/assets/*))
$(BUILD)/obj/page_assets.o: $(PAGE_ASSETS) kvcore/page/assets kvcore/page/assets.h scripts/embed \
		$(BUILD)/compile.flags | packages
	@mkdir -p $(@D)
	$(Q)scripts/embed $(PAGE_ASSETS) >$(@:.o=.c)
	$(call step,embed kvcore/page/assets)$(COMPILE) -c -o $@ $(@:.o=.c)

# The archive is removed first, or it would keep the objects of deleted sources.
$(LIBKVCORE): $(CORE) $(BUILD)/obj/page_assets.o
$(LIBKVFS): $(FSD)
$(LIBTESTS): $(SHARED)
$(LIBKVCORE) $(LIBKVFS) $(LIBTESTS): Makefile $(BUILD)/link.flags | packages
	@mkdir -p $(@D)
	@rm -f $@
	$(Q)$(AR) rcs $@ $(filter %.o,$^)

$(BIN)/kvcored: $(BUILD)/obj/kvcore/kvcored/main.o $(LIBKVCORE)
$(BIN)/kvsentinel: $(BUILD)/obj/sentinel/main.o $(LIBKVCORE)
$(BIN)/kvproxy: $(BUILD)/obj/kvcore/proxy/main.o $(LIBKVCORE)
$(BIN)/kv: $(BUILD)/obj/kvcore/cli/kv.o $(BUILD)/obj/kvcore/cli/exec_helper.o $(LIBKVCORE)
$(LIBEXEC)/kv-copy: $(BUILD)/obj/kvcore/cli/kv.o $(LIBKVCORE)
$(BIN)/kvfs: $(BUILD)/obj/fsd/main.o $(LIBKVFS) $(LIBKVCORE)
$(BIN)/kvcored $(BIN)/kvproxy: EXTRA_LIBS = $(MALLOC_LIBS)
$(BIN)/kvfs: EXTRA_LIBS = $(FUSE_LIBS) $(MALLOC_LIBS)
$(BIN)/kvcored $(BIN)/kvsentinel $(BIN)/kvproxy $(BIN)/kv $(BIN)/kvfs $(LIBEXEC)/kv-copy:
	@mkdir -p $(@D)
	$(call step,link $@)$(LINK) $(SAN_STATIC) -o $@ $(filter %.o %.a,$^) $(EXTRA_LIBS) $(CORE_LIBS) -lm

$(BIN)/mount.kvfs: $(BIN)/kvfs
	$(Q)ln -sf kvfs $@

$(BUILD)/tests/%: $(BUILD)/obj/tests/%.o $(LIBTESTS) $(LIBKVFS) $(LIBKVCORE)
	@mkdir -p $(@D)
	$(call step,link $@)$(LINK) -o $@ $(filter %.o %.a,$^) $(EXTRA_LIBS) $(CORE_LIBS) -lm

$(UNIT_TESTS): EXTRA_LIBS = $(UNIT_LDFLAGS) $(TEST_LIBS) $(FUSE_LIBS)
# Measures memory with the allocator that the programs use.
$(call test_programs,test_key_memory): EXTRA_LIBS += $(MALLOC_LIBS)
# Injects allocation failures.
$(call test_programs,test_server): EXTRA_LIBS += -Wl,--wrap=calloc
# Replaces what /proc shows of a thread.
$(call test_programs,test_fsd_sent_replies): EXTRA_LIBS += \
	-Wl,--wrap=inode_probe_thread_state,--wrap=proc_stat_read,--wrap=proc_syscall_classify
# Replaces the name service.
$(call test_programs,test_resolver): EXTRA_LIBS += -Wl,--wrap=getaddrinfo
# Only these talk to etcd. libcurl loads some thirty libraries, which would slow down every start of kv.
$(BIN)/kvsentinel $(call test_programs,test_etcd): EXTRA_LIBS += $(CURL_LIBS)
# tests/sim/shard/shard_bugs.c injects bugs into the replication code by wrapping these functions.
$(call test_programs,test_shard simulate): EXTRA_LIBS += -Wl,--wrap=register_client_swap,--wrap=switchover_to_better_link \
	-Wl,--wrap=quorum_advance,--wrap=election_promote,--wrap=vote_claim_epoch \
	-Wl,--wrap=quorum_can_elect,--wrap=vote_grant \
	$(foreach name,promise handle_ack switch_over tick set_config,-Wl,--wrap=shard_$(name))

# The cluster simulator replaces each function that its sources declare with WRAPPED. With glibc's allocator, a store's
# memory usage would depend on earlier allocations, and a seed would not repeat a run.
CLUSTER_WRAPS = $(shell sed -n 's/^WRAPPED(\(.*\));$$/\1/p' tests/sim/cluster/*.c)
$(call test_programs,test_cluster_sim simulate_cluster): EXTRA_LIBS += $(MALLOC_LIBS) \
	$(foreach name,$(CLUSTER_WRAPS),-Wl,--wrap=$(name),--undefined=__wrap_$(name))

# The mount simulator replaces each function that its sources declare with WRAP.
MOUNT_WRAPS = $(shell sed -n 's/^WRAP(\(.*\));$$/\1/p' tests/sim/mount/*.c)
$(call test_programs,test_mount_sim simulate_mount): EXTRA_LIBS += $(FUSE_LIBS) \
	$(foreach name,$(MOUNT_WRAPS),-Wl,--wrap=$(name),--undefined=__wrap_$(name))

# tests/sim/models/paxos_bugs.c injects bugs into Paxos by wrapping these functions.
$(call test_programs,test_paxos_search test_paxos_faults): EXTRA_LIBS += \
	$(foreach name,acceptor_handle proposer_handle_reply members_drop save_run,-Wl,--wrap=paxos_$(name)) -Wl,--wrap=disk_sync_names
$(FUZZERS): EXTRA_LIBS = -fsanitize=fuzzer $(FUSE_LIBS)
# Keeps the input from naming a file to read.
$(call test_programs,fuzz_mount_options): EXTRA_LIBS += -Wl,--wrap=password_read
# Benchmarks use the same allocator as the programs.
$(BENCH_TOOLS) $(SOAK_SIMULATOR): EXTRA_LIBS = $(FUSE_LIBS) $(MALLOC_LIBS)

-include $(patsubst %.o,%.d,$(MAINS) $(CORE) $(FSD) $(call objects,tests/%))

# --- install -----------------------------------------------------------------------------------------

BASH_COMPLETIONS := $(PREFIX)/share/bash-completion/completions
# Units are installed only with a system prefix: systemd looks nowhere else, and creates /var/lib/kvfs for kvcored.conf.
UNITS := $(PREFIX)/lib/systemd/system
CONFIG_DIR := $(DESTDIR)$(SYSCONFDIR)/kvfs
CONFIGS := kvcored.conf kvsentinel.conf kvproxy.conf
CONFIG_TEXT = sed 's|/var/lib/kvfs|$(LOCALSTATEDIR)/lib/kvfs|; s|/etc/kvfs|$(SYSCONFDIR)/kvfs|' scripts/$$name
MAN := $(PREFIX)/share/man
# The manual pages cite the guides as docs/NAME.
DOC := $(PREFIX)/share/doc/kvfs
MONITORING := $(PREFIX)/share/kvfs
MAN_PAGES := $(basename $(notdir $(wildcard docs/man/*.md)))

install: all
	@command -v lowdown >/dev/null || scripts/install man
	install -d $(DESTDIR)$(PREFIX)/bin $(DESTDIR)$(PREFIX)/libexec/kvfs $(DESTDIR)$(SBINDIR)
	for program in kvcored kvsentinel kvproxy kv kvfs; do install -m 755 $(BIN)/$$program $(DESTDIR)$(PREFIX)/bin/ || exit; done
	install -m 755 $(LIBEXEC)/kv-copy scripts/nightly-dump $(DESTDIR)$(PREFIX)/libexec/kvfs/
	ln -sf $(PREFIX)/bin/kvfs $(DESTDIR)$(SBINDIR)/mount.kvfs
	for page in $(MAN_PAGES); do dir=$(DESTDIR)$(MAN)/man$${page##*.}; install -d $$dir && \
		scripts/man-page docs/man/$$page.md >$$dir/$$page && chmod 644 $$dir/$$page || exit; done
	for completion in $(wildcard scripts/completion/*.bash); do name=$${completion##*/}; \
		install -D -m 644 $$completion $(DESTDIR)$(BASH_COMPLETIONS)/$${name%.bash} || exit; done
	install -D -m 644 -t $(DESTDIR)$(MONITORING) $(wildcard scripts/monitoring/*)
	for guide in $(wildcard README.md docs/*.* docs/*/*.*); do install -D -m 644 $$guide $(DESTDIR)$(DOC)/$$guide || exit; done
	ln -sf kvfs $(DESTDIR)$(BASH_COMPLETIONS)/mount.kvfs
	ln -sf kvfs.8 $(DESTDIR)$(MAN)/man8/mount.kvfs.8
	for unit in $(if $(SYSTEM_PREFIX),$(wildcard scripts/systemd/*)); do name=$${unit##*/}; install -d $(DESTDIR)$(UNITS) && \
		sed 's|/usr/local|$(PREFIX)|g; s|/etc/kvfs|$(SYSCONFDIR)/kvfs|g' $$unit > $(DESTDIR)$(UNITS)/$$name && \
		chmod 644 $(DESTDIR)$(UNITS)/$$name || exit; done
	[ -d $(CONFIG_DIR) ] || install -d $(CONFIG_DIR)
	for name in $(CONFIGS); do [ -e $(CONFIG_DIR)/$$name ] || $(CONFIG_TEXT) >$(CONFIG_DIR)/$$name || exit; done

# Keeps the data, and any configuration file that was edited. With PREFIX=~/.local, MONITORING is also the data
# directory of the default embedded store.
uninstall:
	rm -f $(addprefix $(DESTDIR)$(PREFIX)/bin/,kvcored kvsentinel kvproxy kv kvfs) $(DESTDIR)$(SBINDIR)/mount.kvfs
	rm -rf $(DESTDIR)$(PREFIX)/libexec/kvfs $(DESTDIR)$(DOC)
	rm -f $(patsubst scripts/monitoring/%,$(DESTDIR)$(MONITORING)/%,$(wildcard scripts/monitoring/*))
	rmdir $(DESTDIR)$(MONITORING) 2>/dev/null || true
	rm -f $(foreach section,1 5 8,$(addprefix $(DESTDIR)$(MAN)/man$(section)/,$(filter %.$(section),$(MAN_PAGES))))
	rm -f $(patsubst scripts/completion/%.bash,$(DESTDIR)$(BASH_COMPLETIONS)/%,$(wildcard scripts/completion/*.bash))
	rm -f $(DESTDIR)$(BASH_COMPLETIONS)/mount.kvfs $(DESTDIR)$(MAN)/man8/mount.kvfs.8
	rm -f $(patsubst scripts/systemd/%,$(DESTDIR)$(UNITS)/%,$(wildcard scripts/systemd/*))
	for name in $(CONFIGS); do if $(CONFIG_TEXT) | cmp -s - $(CONFIG_DIR)/$$name; then rm $(CONFIG_DIR)/$$name; fi; done
	if [ -d $(CONFIG_DIR) ]; then rmdir --ignore-fail-on-non-empty $(CONFIG_DIR); fi
