/* Fuzzes the library cjson of scripts. Any text must give an error or a value that survives encoding and decoding, and
 * any string must be encoded without control characters. Afterwards Jansson must allocate with malloc again, also if
 * the sandbox has stopped the script.
 */
#include "kvcore/base/check.h"
#include "kvcore/store/redis/script.h"

#include <jansson.h>
#include <stdlib.h>

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* An input that starts with "many" is repeated, to reach the sandbox's limits. string.rep fails at 2 GiB. */
static const char source[] =
    "local function compare(a, b)\n"
    "  assert(type(a) == type(b))\n"
    "  if type(a) ~= 'table' then return assert(tostring(a) == tostring(b)) end\n"
    "  for key in pairs(a) do compare(a[key], b[key]) end\n"
    "  for key in pairs(b) do assert(a[key] ~= nil) end\n"
    "end\n"
    "local text = ARGV[1]\n"
    "if text:sub(1, 4) == 'many' then\n"
    "  return assert(not pcall(cjson.decode, '[[' .. text:sub(5, 2000):rep(1000):rep(1000) .. '['))\n"
    "end\n"
    "assert(not cjson.encode(text):find('%c'))\n"
    "local is_valid, value = pcall(cjson.decode, text)\n"
    "if is_valid then compare(value, cjson.decode(cjson.encode(value))) end\n"
    "return 1";

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const char stopped[] = "the script was stopped";
    struct script_engine *engine = script_engine_new();
    struct bytes input = bytes_make(data, size);
    const struct script_request request = {
        .source = bytes_of(source), .args = &input, .arg_count = 1, .reply_bytes_max = SCRIPT_REPLY_BYTES_MAX};
    struct buf reply = {0};
    int64_t cpu_us;
    CHECK(engine && script_run(engine, &request, &(struct resp_writer){.out = &reply}, &cpu_us) == 0);
    CHECK(reply.data[0] == ':' || memmem(reply.data, reply.len, stopped, strlen(stopped)));
    script_engine_free(engine);
    buf_close(&reply);
    free(json_dumps(json_null(), JSON_ENCODE_ANY));
    return 0;
}
