# Restores the caller's proxy exceptions and TLS settings, which environment.bash has replaced. Source this before a
# download. It does nothing outside a test.

if [ -v KV_CALLER_NO_PROXY ]; then
    export no_proxy=$KV_CALLER_NO_PROXY NO_PROXY=$KV_CALLER_NO_PROXY OPENSSL_CONF=$KV_CALLER_OPENSSL_CONF
    [ -n "$OPENSSL_CONF" ] || unset OPENSSL_CONF
fi
