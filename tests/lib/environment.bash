# Makes the tests independent of the caller's environment. tests/run-one sources this, and so does
# tests/lib/common.bash for a file that is run with plain bats.

KV_TOP=$(cd "${BASH_SOURCE[0]%/*}/../.." && pwd)

# bats loads a file again for each test, and the variables that setup_file has exported must survive that.
[ -z "${KV_TEST_ENVIRONMENT:-}" ] || return 0
export KV_TEST_ENVIRONMENT=set

umask 022
export PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin
export KV_TEST_SEED=${KV_TEST_SEED:-1}

unset "${!LC_@}" LANGUAGE CDPATH NO_COLOR QUOTING_STYLE TIME_STYLE BLOCK_SIZE BLOCKSIZE
export LANG=C.UTF-8

# PYTHONOPTIMIZE, for example, would disable every assert.
unset "${!PYTHON@}"
export PYTHONPATH=$KV_TOP/tests/lib PYTHONDONTWRITEBYTECODE=1 PYTHONHASHSEED=0 PYTHONNOUSERSITE=1

# In a git hook, GIT_DIR would direct the tests' commits to the caller's repository. Some tests read the history of the
# checkout, which may belong to another user.
unset "${!GIT_@}"
export GIT_CONFIG_GLOBAL=/nonexistent/gitconfig GIT_CONFIG_NOSYSTEM=1 GIT_CONFIG_COUNT=2
export GIT_CONFIG_KEY_0=core.excludesFile GIT_CONFIG_VALUE_0=/dev/null
export GIT_CONFIG_KEY_1=safe.directory GIT_CONFIG_VALUE_1=$KV_TOP

# A proxy cannot reach the tests' servers, and the system's TLS settings are not meant for them. A script that downloads
# restores both with caller_network.bash.
export KV_CALLER_NO_PROXY=${no_proxy:-${NO_PROXY:-}} no_proxy='*' NO_PROXY='*'
export KV_CALLER_OPENSSL_CONF=${OPENSSL_CONF:-} OPENSSL_CONF=$KV_TOP/tests/lib/openssl.cnf

# make exports the flags of its command line, such as --coverage, which do not suit the programs that tests build.
unset CPPFLAGS CFLAGS LDFLAGS

unset KV_STORE KV_USER KV_PASSWORD KV_SENTINEL_PASSWORD "${!KV_TLS_@}" REDISCLI_AUTH "${!ETCD_@}" "${!ETCDCTL_@}"
unset KVFS_COPIES CREDENTIALS_DIRECTORY XDG_DATA_HOME
unset XDG_CONFIG_HOME NOTIFY_SOCKET "${!CCACHE_@}"

# Empty values disable the host's files. setup_kvfs gives each test its own address cache.
export KV_CONFIG='' KV_ADDRESS_CACHE=''
