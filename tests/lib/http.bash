# HTTP requests: `load ../lib/http`, after common and expect.
#
#     start_node a --http 127.0.0.1:0
#     replies 200 '^ready' "$(url_of a)/readyz"

# url_of NAME: prints the HTTP address that the program last wrote to $T/NAME.log.
url_of() { sed -nE 's/.*serving HTTP at ([^ ]+).*/\1/p' "$T/$1.log" | tail -n 1; }

# replies STATUS PATTERN URL [CURL_OPTION...]: succeeds if the response has this status, and its body matches the
# extended regular expression. Status 000 means no response.
replies() {
    local expected=$1 pattern=$2 status
    shift 2
    : >"$T/body"
    status=$(${CURL:-curl} --noproxy '*' -sS -m 30 -o "$T/body" -w '%{http_code}' "$@" 2>&1 | tail -c 3)
    [[ $status == "$expected" ]] && { [ -z "$pattern" ] || grep -qE -- "$pattern" "$T/body"; } && return 0
    echo "curl $*: expected $expected and '$pattern', but got $status: $(head -c 300 "$T/body")"
    return 1
}
