# kvfs: build, test, install. `make help` lists the targets.
#
# All output goes below build/, with a directory for each sanitizer, so that objects never mix:
#     make                           build/bin/{kvcored,kvsentinel,kvproxy,kv,kvfs,mount.kvfs}, build/libexec/kvfs/kv-copy
#     make SAN=address,undefined     build/san-address,undefined/bin/...
# Sources are found by directory, so a new file needs no line here.
# Every target first installs the Debian packages that it lacks (scripts/install).

PREFIX ?= /usr/local
# mount(8) looks for helpers in /sbin only, whatever the prefix; a private prefix keeps to itself.
SYSTEM_PREFIX := $(filter /usr /usr/local,$(PREFIX))
SBINDIR ?= $(if $(SYSTEM_PREFIX),/usr/sbin,$(PREFIX)/sbin)
SYSCONFDIR ?= $(if $(SYSTEM_PREFIX),/etc,$(PREFIX)/etc)
LOCALSTATEDIR ?= $(if $(SYSTEM_PREFIX),/var,$(PREFIX)/var)
FUZZ_SECONDS ?= 20
# V=1 shows the commands.
Q := $(if $(V),,@)

SAN :=
BUILD := build$(if $(SAN),/san-$(SAN))
BIN := $(BUILD)/bin
# What kv runs for some of its commands: from bin, ../libexec/kvfs, installed or not.
LIBEXEC := $(BUILD)/libexec/kvfs

ifeq ($(MAKELEVEL),0)
MAKEFLAGS += -j$(shell nproc)
endif
# Several goals (`make clean check`) mean: one after the other.
ifneq ($(word 2,$(MAKECMDGOALS)),)
.NOTPARALLEL:
endif
.DELETE_ON_ERROR:
.SECONDARY:

# --- flags -------------------------------------------------------------------------------------------

# pkg-config may not be there yet when this file is read: each answer is asked for at first use, once.
ask = $(eval $1 := $(shell pkg-config $2))$($1)
# msgpack-c's file is called msgpack-c since its version 6, and msgpack before.
CORE_PACKAGES := libuv $$(pkg-config --exists msgpack-c && echo msgpack-c || echo msgpack) \
	jansson libxxhash libisal libarchive libssl libcrypto libcrypt
CORE_CFLAGS = $(call ask,CORE_CFLAGS,--cflags $(CORE_PACKAGES))
CORE_LIBS = $(call ask,CORE_LIBS,--libs $(CORE_PACKAGES))
FUSE_CFLAGS = $(call ask,FUSE_CFLAGS,--cflags fuse3)
FUSE_LIBS = $(call ask,FUSE_LIBS,--libs fuse3)
CURL_CFLAGS = $(call ask,CURL_CFLAGS,--cflags libcurl)
CURL_LIBS = $(call ask,CURL_LIBS,--libs libcurl)
TEST_CFLAGS = $(call ask,TEST_CFLAGS,--cflags cmocka)
TEST_LIBS = $(call ask,TEST_LIBS,--libs cmocka)
# The sanitizers bring an allocator of their own.
MALLOC_LIBS = $(if $(SAN),,$(call ask,MALLOC_LIBS,--libs jemalloc))

CFLAGS ?= -O2 -g
# CI sets WERROR=yes. It is not the default, because a newer compiler with a new warning must not stop a user's build.
WARNINGS := -Wall -Wextra -Wshadow -Wstrict-prototypes -Wmissing-prototypes $(if $(WERROR),-Werror)
SAN_FLAGS := $(if $(SAN),-fsanitize=$(SAN) $(if $(filter-out thread,$(SAN)),-fno-sanitize-recover=all))
# With gcc's two shared runtimes, the undefined-behaviour sanitizer ignores log_path, and a daemon's report is lost.
SAN_STATIC = $(if $(and $(findstring address,$(SAN)),$(findstring undefined,$(SAN))), \
	$(if $(findstring clang,$(shell $(CC) --version)),,-static-libasan -static-libubsan))
COMPILE = $(CC) -std=c11 -D_GNU_SOURCE -I. $(CPPFLAGS) $(CFLAGS) -fno-omit-frame-pointer $(WARNINGS) $(SAN_FLAGS)
# Each program loads the libraries that it uses, and no others.
LINK = $(CC) -pthread $(CFLAGS) -Wl,--as-needed $(LDFLAGS) $(SAN_FLAGS)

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
BENCH_TOOLS := $(patsubst %.c,$(BUILD)/%,$(wildcard tests/bench/*.c))

# --- goals -------------------------------------------------------------------------------------------

.PHONY: all run cluster stop check crash failover cluster-faults simulate coherence differ stress soak bench lint fmt fuzz fuzz-run install uninstall deb check-packages clean help packages

all: $(PROGRAMS)

help:
	@echo 'make            build the programs into $(BIN)'
	@echo 'make run        mount a store of your own at ./mnt, until make stop'
	@echo 'make cluster    the same with three nodes and three sentinels, to see a failover; SHARDS=3: with a cluster of shards'
	@echo 'make check      all tests; TESTS="tests/cli/kv.bats build/tests/unit/tree/test_dir" for some of them'
	@echo 'make check LONG=yes      with those that take seconds each, too'
	@echo 'make SAN=address,undefined check      the same under sanitizers; also SAN=thread'
	@echo 'make differ SECONDS=n SEED=n      random calls on the mount and on a tmpfs must give the same; twice n seconds'
	@echo 'make coherence SECONDS=n SEED=n   what several mounts and key clients see at once must be explained;'
	@echo '                FAULTS="stop cut link server mount" for some of these meanwhile; USERS=yes'
	@echo 'make stress SECONDS=n      fio, dbench, bonnie++ and stress-ng on the mounts; ON="embedded fio" for a part'
	@echo 'make soak SECONDS=n      ccache, npm, joblib and key clients on a full cache, with failovers and moves (1800)'
	@echo 'make crash      kill stores under load; ROUNDS=n (100), SEED=n'
	@echo 'make failover   nodes and sentinels on three hosts, with faults under load; as root; ROUNDS=n (100), SEED=n'
	@echo 'make cluster-faults  the same with a cluster on six hosts, whose slots move'
	@echo '                TLS=yes: either with certificates, a user and a proxy; a capture of the traffic must show nothing'
	@echo 'make simulate SEEDS=n      shards with faults of every kind, under virtual time, on all cores'
	@echo 'make simulate KIND=cluster      the same for clusters whose slots move'
	@echo 'make fuzz       every fuzz target, $(FUZZ_SECONDS) seconds each (FUZZ_SECONDS=n)'
	@echo 'make bench      measure, against peers too'
	@echo 'make lint, make fmt      check the style; put the format right'
	@echo 'make install, make uninstall      into $(PREFIX) (PREFIX=, DESTDIR=)'
	@echo 'make deb        Debian packages, into build/deb'
	@echo 'make check-packages      install, use, upgrade and remove them on fresh Debian systems; RELEASES=trixie for one'
	@echo 'make clean      remove build/'

run: all
	@KV_BIN='$(BIN)' scripts/run

cluster: all
	@KV_BIN='$(BIN)' SHARDS='$(SHARDS)' scripts/cluster

stop:
	@scripts/stop

check: all $(UNIT_TESTS) $(COHERENCE_TOOLS)
	@KV_BUILD='$(BUILD)' SAN='$(SAN)' tests/run $(TESTS)

# Never shorter than one round; the limit leaves room for the last, and for a busy machine.
differ: SECONDS ?= 60
differ: all
	@KV_BUILD='$(BUILD)' SAN='$(SAN)' KV_DIFFER_SECONDS='$(SECONDS)' KV_TEST_SEED='$(SEED)' \
		KV_TEST_TIMEOUT_S=$$((2 * $(SECONDS) + 300)) tests/run tests/mount/workloads/random_calls.bats \
		tests/mount/workloads/random_calls_by_two_over_unix.bats && \
		grep '^# .*rounds' '$(BUILD)'/test-logs/*random_calls*.tap

# FAULTS="stop cut link server mount", or REPLICAS=2 FAULTS="handover primary pause replica": what goes wrong meanwhile
# (tests/coherence/faults.py). With SENTINELS=yes sentinels fail the primary over. LEASE=n: in seconds.
# SHARDS=3 REPLICAS=1 FAULTS="move primary": on a cluster; with PROXY=yes through kvproxy. USERS=yes: by users with different rights.
coherence: SECONDS ?= 60
coherence: all
	@KV_BIN='$(CURDIR)/$(BIN)' PYTHONDONTWRITEBYTECODE=1 /usr/bin/python3 tests/coherence/run.py --seconds '$(SECONDS)' \
		$(if $(SEED),--seed '$(SEED)') $(if $(REPLICAS),--replicas $(REPLICAS)) $(if $(SENTINELS),--sentinels) \
		$(if $(LEASE),--lease $(LEASE)) $(if $(SHARDS),--shards $(SHARDS)) $(if $(PROXY),--proxy) \
		$(if $(USERS),--users) $(if $(FAULTS),--faults $(FAULTS))

# ON="embedded fio" runs a part.
stress: all
	@KV_BIN='$(CURDIR)/$(BIN)' STRESS_SECONDS='$(or $(SECONDS),5)' tests/stress/run $(ON)

# ON="joblib keys" runs some of the programs.
soak: SECONDS ?= 1800
soak: all
	@KV_BIN='$(CURDIR)/$(BIN)' SAN='$(SAN)' /usr/bin/python3 -B tests/soak/run.py --seconds '$(SECONDS)' --logs '$(BUILD)/soak' \
		$(if $(SEED),--seed '$(SEED)') $(if $(ON),--programs $(ON))

# Long: so many kills of each kind.
ROUNDS ?= 100
crash: all
	@KV_BUILD='$(BUILD)' SAN='$(SAN)' ROUNDS='$(ROUNDS)' KV_TEST_SEED='$(SEED)' KV_TEST_TIMEOUT_S=86400 \
		tests/run tests/crash/crash.bats tests/crash/crash_mounted.bats

# FAULTS="kill pause" takes some of those in tests/failover/strikes.py. rounds.log among the logs shows how far it is.
failover: all
	@rm -rf '$(BUILD)/failover' && echo 'the logs are in $(BUILD)/failover'
	@KV_BUILD='$(BUILD)' SAN='$(SAN)' KV_FAILOVER_ROUNDS='$(ROUNDS)' KV_FAILOVER_FAULTS='$(FAULTS)' KV_TEST_SEED='$(SEED)' \
		KV_FAILOVER_TLS='$(filter-out no,$(TLS))' KV_FAILOVER_LOGS='$(CURDIR)/$(BUILD)/failover' \
		KV_TEST_TIMEOUT_S=86400 tests/run tests/failover/failover.bats \
		$(if $(filter-out no,$(TLS)),tests/failover/going_secure.bats) && \
		grep -hv '^kv: watch: ' '$(BUILD)'/failover/*/said

# The same for a cluster on six hosts; the FAULTS are in tests/failover/sharded.py.
cluster-faults: all
	@rm -rf '$(BUILD)/failover' && echo 'the logs are in $(BUILD)/failover'
	@KV_BUILD='$(BUILD)' SAN='$(SAN)' KV_FAILOVER_ROUNDS='$(ROUNDS)' KV_FAILOVER_FAULTS='$(FAULTS)' KV_TEST_SEED='$(SEED)' \
		KV_FAILOVER_TLS='$(filter-out no,$(TLS))' KV_FAILOVER_LOGS='$(CURDIR)/$(BUILD)/failover' \
		KV_TEST_TIMEOUT_S=86400 tests/run tests/failover/sharded.bats && \
		grep -hv '^kv: watch: ' '$(BUILD)'/failover/*/said

# Whole shards under virtual time; SEED=n begins with that one.
SEEDS ?= 10000
simulate: $(call test_programs,simulate$(if $(filter cluster,$(KIND)),_cluster))
	@$< '$(SEEDS)' $(SEED)

# Not part of check: it makes whole systems of Debian. RELEASES="trixie" takes some of them.
check-packages: | packages
	@tests/packages/run $(RELEASES)

bench: all $(BENCH_TOOLS)
	@KV_BIN='$(CURDIR)/$(BIN)' scripts/bench

lint: all
	@KV_BIN='$(BIN)' scripts/lint

fmt: | packages
	@clang-format -i $(SOURCES)

fuzz:
	@$(MAKE) --no-print-directory CC=clang SAN=fuzzer-no-link,address,undefined CFLAGS='-O2 -g -DSLOTS=16' fuzz-run

# Inputs worth keeping live in tests/fuzz/corpus/NAME/; what a run finds stays below build/.
fuzz-run: $(FUZZERS)
	@set -e; for fuzzer in $(FUZZERS); do \
		name=$${fuzzer##*/fuzz_}; found=$(BUILD)/corpus/$$name; given=tests/fuzz/corpus/$$name; \
		mkdir -p $$found; [ -d $$given ] || given=; \
		echo "fuzzing $$name for $(FUZZ_SECONDS) s"; \
		$$fuzzer -max_total_time=$(FUZZ_SECONDS) -print_final_stats=1 -verbosity=0 \
			-artifact_prefix=$(BUILD)/ $$found $$given; \
	done

# dpkg-buildpackage writes beside the folder that it builds in. Each build is newer than the one before, so that
# apt-get takes it.
DEB := build/deb
deb: | packages
	@rm -rf $(DEB) && mkdir -p $(DEB)/kvfs
	@cp -R $(filter-out build cluster data mnt tests,$(wildcard *)) $(DEB)/kvfs
	@sed -i "1s/)/+$$(date -u +%Y%m%d%H%M%S))/" $(DEB)/kvfs/debian/changelog
	cd $(DEB)/kvfs && dpkg-buildpackage --build=binary --no-sign
	@rm -r $(DEB)/kvfs && ls $(DEB)/*.deb

clean:
	rm -rf build

# One call, so that two never wait for each other's lock on the package database.
packages:
	@scripts/install build $(if $(filter check coherence differ failover cluster-faults,$(MAKECMDGOALS)),test) $(if $(filter lint fmt,$(MAKECMDGOALS)),lint) \
		$(if $(filter fuzz%,$(MAKECMDGOALS)),fuzz) $(if $(filter bench,$(MAKECMDGOALS)),bench) $(if $(filter stress,$(MAKECMDGOALS)),test stress) \
		$(if $(filter soak,$(MAKECMDGOALS)),test soak) $(if $(filter deb check-packages,$(MAKECMDGOALS)),packages)

# --- how things are made -----------------------------------------------------------------------------

$(BUILD)/obj/fsd/%.o: CPPFLAGS += $(FUSE_CFLAGS)
$(BUILD)/obj/sentinel/etcd/%.o: CPPFLAGS += $(CURL_CFLAGS)
$(BUILD)/obj/tests/%.o: CPPFLAGS += $(TEST_CFLAGS) $(FUSE_CFLAGS)
# Optimized, most of these take longer to compile than to run.
$(BUILD)/obj/tests/unit/%.o: CFLAGS += -Og

$(BUILD)/obj/%.o: %.c Makefile | packages
	@mkdir -p $(@D)
	$(if $(V),,@echo 'cc $<')
	$(Q)$(COMPILE) $(CORE_CFLAGS) -MMD -MP -c -o $@ $<

# Removed first: an archive would keep the objects of sources that are gone.
$(LIBKVCORE): $(CORE)
$(LIBKVFS): $(FSD)
$(LIBTESTS): $(SHARED)
$(LIBKVCORE) $(LIBKVFS) $(LIBTESTS): Makefile | packages
	@mkdir -p $(@D)
	@rm -f $@
	$(Q)ar rcs $@ $(filter %.o,$^)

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
	$(if $(V),,@echo 'link $@')
	$(Q)$(LINK) $(SAN_STATIC) -o $@ $(filter %.o %.a,$^) $(EXTRA_LIBS) $(CORE_LIBS) -lm

$(BIN)/mount.kvfs: $(BIN)/kvfs
	$(Q)ln -sf kvfs $@

$(BUILD)/tests/%: $(BUILD)/obj/tests/%.o $(LIBTESTS) $(LIBKVFS) $(LIBKVCORE)
	@mkdir -p $(@D)
	$(if $(V),,@echo 'link $@')
	$(Q)$(LINK) -o $@ $(filter %.o %.a,$^) $(EXTRA_LIBS) $(CORE_LIBS) -lm

$(UNIT_TESTS): EXTRA_LIBS = $(TEST_LIBS) $(FUSE_LIBS)
# Counts bytes as the programs' allocator hands them out.
$(call test_programs,test_tree_memory): EXTRA_LIBS += $(MALLOC_LIBS)
# Makes it fail.
$(call test_programs,test_server): EXTRA_LIBS += -Wl,--wrap=calloc
# Replaces the name service.
$(call test_programs,test_resolver): EXTRA_LIBS += -Wl,--wrap=getaddrinfo
# Only these talk to etcd. libcurl loads some thirty libraries, which would slow down every start of kv.
$(BIN)/kvsentinel $(call test_programs,test_etcd): EXTRA_LIBS += $(CURL_LIBS)
# tests/sim/shard/shard_flaws.c breaks the rules of a shard's members in these.
$(call test_programs,test_shard simulate): EXTRA_LIBS += -Wl,--wrap=register_client_swap \
	$(foreach name,promise handle_ack switch_over tick set_config,-Wl,--wrap=shard_$(name))

# tests/sim/models/paxos_flaws.c breaks the rules of the built-in registers in these.
$(call test_programs,test_paxos_search test_paxos_storm): EXTRA_LIBS += \
	$(foreach name,acceptor_handle proposer_handle_reply members_drop file_save,-Wl,--wrap=paxos_$(name)) -Wl,--wrap=disk_sync_names
$(FUZZERS): EXTRA_LIBS = -fsanitize=fuzzer $(FUSE_LIBS)
# As the programs have it.
$(BENCH_TOOLS): EXTRA_LIBS = $(FUSE_LIBS) $(MALLOC_LIBS)

-include $(patsubst %.o,%.d,$(MAINS) $(CORE) $(FSD) $(call objects,tests/%))

# --- install -----------------------------------------------------------------------------------------

BASH_COMPLETIONS := $(PREFIX)/share/bash-completion/completions
# Only of a system prefix: systemd looks nowhere else, and gives the service /var/lib/kvfs, which kvcored.conf names.
UNITS := $(PREFIX)/lib/systemd/system
CONFIG_DIR := $(DESTDIR)$(SYSCONFDIR)/kvfs
CONFIGS := kvcored.conf kvsentinel.conf kvproxy.conf
CONFIG_TEXT = sed 's|/var/lib/kvfs|$(LOCALSTATEDIR)/lib/kvfs|; s|/etc/kvfs|$(SYSCONFDIR)/kvfs|' scripts/$$name
MAN := $(PREFIX)/share/man

install: all
	install -d $(DESTDIR)$(PREFIX)/bin $(DESTDIR)$(PREFIX)/libexec/kvfs $(DESTDIR)$(SBINDIR)
	for program in kvcored kvsentinel kvproxy kv kvfs; do install -m 755 $(BIN)/$$program $(DESTDIR)$(PREFIX)/bin/ || exit; done
	install -m 755 $(LIBEXEC)/kv-copy $(DESTDIR)$(PREFIX)/libexec/kvfs/
	ln -sf $(PREFIX)/bin/kvfs $(DESTDIR)$(SBINDIR)/mount.kvfs
	for page in $(wildcard docs/man/*.[158]); do \
		install -D -m 644 $$page $(DESTDIR)$(MAN)/man$${page##*.}/$${page##*/} || exit; done
	for completion in $(wildcard scripts/completion/*.bash); do name=$${completion##*/}; \
		install -D -m 644 $$completion $(DESTDIR)$(BASH_COMPLETIONS)/$${name%.bash} || exit; done
	ln -sf kvfs $(DESTDIR)$(BASH_COMPLETIONS)/mount.kvfs
	ln -sf kvfs.8 $(DESTDIR)$(MAN)/man8/mount.kvfs.8
	for unit in $(if $(SYSTEM_PREFIX),$(wildcard scripts/systemd/*)); do name=$${unit##*/}; install -d $(DESTDIR)$(UNITS) && \
		sed 's|/usr/local|$(PREFIX)|g; s|/etc/kvfs|$(SYSCONFDIR)/kvfs|g' $$unit > $(DESTDIR)$(UNITS)/$$name && \
		chmod 644 $(DESTDIR)$(UNITS)/$$name || exit; done
	[ -d $(CONFIG_DIR) ] || install -d $(CONFIG_DIR)
	for name in $(CONFIGS); do [ -e $(CONFIG_DIR)/$$name ] || $(CONFIG_TEXT) >$(CONFIG_DIR)/$$name || exit; done

# What is stored stays, and so does a configuration that somebody has changed.
uninstall:
	rm -f $(addprefix $(DESTDIR)$(PREFIX)/bin/,kvcored kvsentinel kvproxy kv kvfs) $(DESTDIR)$(SBINDIR)/mount.kvfs
	rm -rf $(DESTDIR)$(PREFIX)/libexec/kvfs
	rm -f $(foreach section,1 5 8,$(patsubst docs/man/%,$(DESTDIR)$(MAN)/man$(section)/%,$(wildcard docs/man/*.$(section))))
	rm -f $(patsubst scripts/completion/%.bash,$(DESTDIR)$(BASH_COMPLETIONS)/%,$(wildcard scripts/completion/*.bash))
	rm -f $(DESTDIR)$(BASH_COMPLETIONS)/mount.kvfs $(DESTDIR)$(MAN)/man8/mount.kvfs.8
	rm -f $(patsubst scripts/systemd/%,$(DESTDIR)$(UNITS)/%,$(wildcard scripts/systemd/*))
	for name in $(CONFIGS); do if $(CONFIG_TEXT) | cmp -s - $(CONFIG_DIR)/$$name; then rm $(CONFIG_DIR)/$$name; fi; done
	if [ -d $(CONFIG_DIR) ]; then rmdir --ignore-fail-on-non-empty $(CONFIG_DIR); fi
