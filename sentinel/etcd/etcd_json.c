#include "sentinel/etcd/etcd_json.h"

#include "kvcore/base/check.h"
#include "kvcore/text/base64.h"

#include <errno.h>
#include <inttypes.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>

/* gRPC's status codes. */
enum { GRPC_PERMISSION_DENIED = 7, GRPC_UNAUTHENTICATED = 16 };

enum { TOKEN_BYTES_MAX = 4096 };

/* --- requests: built with printf, because base64 and digits need no escaping --- */

/* Appends `before`, the bytes in base64, and `after`. */
static int put_base64(struct buf *out, const char *before, struct bytes bytes, const char *after)
{
    char *text = base64_encode(bytes);
    int rc = buf_printf(out, "%s\"%s\"%s", before, text, after);
    free(text);
    return rc;
}

/* Appends all reads except that of `skipped_key`, and closes the array. */
static int put_reads(struct buf *out, const struct etcd_txn *txn, const char *skipped_key)
{
    int rc = 0;
    for (size_t i = 0; rc == 0 && i < ETCD_READS_MAX && txn->reads[i]; i++)
        if (!skipped_key || strcmp(txn->reads[i], skipped_key) != 0)
            rc = put_base64(out, "{\"request_range\":{\"key\":", bytes_of(txn->reads[i]), "}},");
    if (rc == 0)
        out->data[out->len - 1] = ']'; /* replaces the last comma */
    return rc;
}

static int put_conditions(struct buf *out, const struct etcd_txn *txn)
{
    int rc = buf_printf(out, "\"compare\":[{\"target\":\"MOD\",\"result\":\"EQUAL\",\"mod_revision\":\"%" PRIu64 "\",",
                        txn->mod_revision);
    if (rc == 0)
        rc = put_base64(out, "\"key\":", bytes_of(txn->write), "}");
    if (rc == 0 && txn->guard_key)
        rc = put_base64(out, ",{\"target\":\"VALUE\",\"result\":\"EQUAL\",\"key\":", bytes_of(txn->guard_key), ",");
    if (rc == 0 && txn->guard_key)
        rc = put_base64(out, "\"value\":", bytes_of(txn->guard_value), "}");
    return rc < 0 ? rc : buf_printf(out, "],");
}

static int put_write(struct buf *out, const struct etcd_txn *txn)
{
    int rc = put_conditions(out, txn);
    if (rc == 0)
        rc = put_base64(out, "\"success\":[{\"request_put\":{\"key\":", bytes_of(txn->write), ",");
    if (rc == 0)
        rc = put_base64(out, "\"value\":", txn->value, "}},");
    if (rc == 0)
        rc = put_reads(out, txn, txn->write);
    return rc < 0 ? rc : buf_printf(out, ",\"failure\":[");
}

int etcd_json_encode_txn(struct buf *out, const struct etcd_txn *txn)
{
    CHECK(txn->reads[0]); /* without a range request, etcd would not contact its leader */
    int rc = buf_printf(out, "{");
    if (rc == 0)
        rc = txn->write ? put_write(out, txn) : buf_printf(out, "\"success\":[");
    if (rc == 0)
        rc = put_reads(out, txn, NULL);
    return rc < 0 ? rc : buf_printf(out, "}");
}

int etcd_json_encode_watch(struct buf *out, const char *prefix)
{
    size_t len = strlen(prefix);
    CHECK(len && prefix[len - 1] == '/');
    char *end = strdup(prefix);
    if (!end)
        return -ENOMEM;
    end[len - 1]++;
    int rc = put_base64(out, "{\"create_request\":{\"key\":", bytes_of(prefix), ",");
    if (rc == 0)
        rc = put_base64(out, "\"range_end\":", bytes_of(end), "}}");
    free(end);
    return rc;
}

int etcd_json_encode_login(struct buf *out, const char *user, const char *password)
{
    json_t *login = json_pack("{ssss}", "name", user, "password", password);
    if (!login)
        return -EINVAL;
    char *text = json_dumps(login, JSON_COMPACT);
    int rc = text ? buf_append(out, text, strlen(text)) : -ENOMEM;
    free(text);
    json_decref(login);
    return rc;
}

/* --- responses --- */

static json_t *parse(struct bytes json) { return json.len ? json_loadb(json.data, json.len, 0, NULL) : NULL; }

/* Returns 0 if the field is missing or not a number. */
static uint64_t get_number(const json_t *object, const char *name)
{
    const json_t *field = json_object_get(object, name);
    return json_is_string(field) ? strtoull(json_string_value(field), NULL, 10) : (uint64_t)json_integer_value(field);
}

/* Appends the decoded field to `out`. A missing field counts as empty. */
static int get_base64(const json_t *object, const char *name, struct buf *out)
{
    const json_t *field = json_object_get(object, name);
    if (!field)
        return 0;
    if (!json_is_string(field))
        return -EPROTO;
    struct bytes text = bytes_make(json_string_value(field), json_string_length(field));
    size_t len;
    if (buf_reserve(out, text.len / 4 * 3 + 3) < 0)
        return -ENOMEM;
    if (!base64_decode(text, out->data + out->len, &len))
        return -EPROTO;
    out->len += len;
    return 0;
}

static int get_entry(const json_t *response, const char *key, struct etcd_entry *ret_entry)
{
    const json_t *range = json_object_get(response, "response_range");
    const json_t *found = json_array_get(json_object_get(range, "kvs"), 0);
    if (!found)
        return json_is_object(range) ? 0 : -EPROTO;
    struct buf entry_key = {0};
    int rc = get_base64(found, "key", &entry_key);
    ret_entry->mod_revision = get_number(found, "mod_revision");
    if (rc == 0 && (!ret_entry->mod_revision || !bytes_equal(buf_bytes(&entry_key), bytes_of(key))))
        rc = -EPROTO;
    buf_close(&entry_key);
    return rc < 0 ? rc : get_base64(found, "value", &ret_entry->value);
}

int etcd_json_decode_txn(struct bytes json, const struct etcd_txn *txn, struct etcd_result *ret_result)
{
    json_t *root = parse(json);
    const json_t *responses = json_object_get(root, "responses");
    struct etcd_result result = {
        .written = txn->write && json_is_true(json_object_get(root, "succeeded")),
        .revision = get_number(json_object_get(root, "header"), "revision"),
    };
    int rc = result.revision ? 0 : -EPROTO;
    size_t next = result.written ? 1 : 0;
    for (size_t i = 0; rc == 0 && i < ETCD_READS_MAX && txn->reads[i]; i++)
        if (!result.written || strcmp(txn->reads[i], txn->write) != 0)
            rc = get_entry(json_array_get(responses, next++), txn->reads[i], &result.entries[i]);
    json_decref(root);
    if (rc < 0)
        etcd_json_close_result(&result);
    else
        *ret_result = result;
    return rc;
}

void etcd_json_close_result(struct etcd_result *result)
{
    for (size_t i = 0; i < ETCD_READS_MAX; i++)
        buf_close(&result->entries[i].value);
}

int etcd_json_decode_login(struct bytes json, struct buf *out)
{
    json_t *root = parse(json);
    const char *token = json_string_value(json_object_get(root, "token"));
    size_t len = 0;
    while (token && token[len] > ' ' && token[len] <= '~') /* the token becomes part of a header */
        len++;
    int rc = len && !token[len] && len <= TOKEN_BYTES_MAX ? buf_append(out, token, len) : -EPROTO;
    json_decref(root);
    return rc;
}

/* The gRPC code alone does not tell these errors apart, and differs between releases of etcd. */
static int classify_error(const char *message, uint64_t code)
{
    static const struct {
        const char *text;
        int rc;
    } errors[] = {
        {"database space exceeded", -ENOSPC},
        {"corrupt cluster", -EIO},
        {"request is too large", -EFBIG},
        {"larger than max", -EFBIG},
        {"user name is empty", -ENOKEY},
        {"invalid auth token", -ENOKEY},
        {"revision of auth store is old", -ENOKEY},
        {"revision in header is old", -ENOKEY},
        {"authentication failed", -EKEYREJECTED},
        {"authentication is not enabled", -ENOTSUP},
        {"permission denied", -EACCES},
    };
    for (size_t i = 0; i < sizeof errors / sizeof errors[0]; i++)
        if (strstr(message, errors[i].text))
            return errors[i].rc;
    return code == GRPC_PERMISSION_DENIED ? -EACCES : code == GRPC_UNAUTHENTICATED ? -ENOKEY : -EAGAIN;
}

int etcd_json_decode_error(struct bytes json, char ret_message[ETCD_MESSAGE_BYTES])
{
    static const char common_name[] = "CommonName of client"; /* this error is plain text */
    if (json.len >= sizeof common_name && memcmp(json.data, common_name, sizeof common_name - 1) == 0) {
        strcpy(ret_message, "the client certificate has a common name");
        return -EPERM;
    }
    json_t *root = parse(json);
    const char *message = json_string_value(json_object_get(root, "message"));
    uint64_t code = get_number(root, "code");
    int rc = message && code ? classify_error(message, code) : -EPROTO;
    snprintf(ret_message, ETCD_MESSAGE_BYTES, "%s", rc == -EPROTO ? "not a response from etcd 3.4 or later" : message);
    for (char *at = ret_message; *at; at++)
        if (*at < ' ' || *at > '~')
            *at = '?';
    json_decref(root);
    return rc;
}

int etcd_json_decode_watch(struct bytes json, struct etcd_watch_response *ret_update)
{
    json_t *root = parse(json);
    const json_t *result = json_object_get(root, "result"), *events = json_object_get(result, "events");
    struct etcd_watch_response update = {
        .created = json_is_true(json_object_get(result, "created")),
        .revision = get_number(json_object_get(result, "header"), "revision"),
    };
    int rc = json_is_object(result) ? 0 : -EPROTO;
    if (json_object_get(root, "error") || json_is_true(json_object_get(result, "canceled")))
        rc = -ECANCELED;
    for (size_t i = 0; rc == 0 && i < json_array_size(events); i++) {
        rc = get_base64(json_object_get(json_array_get(events, i), "kv"), "key", &update.keys);
        if (rc == 0)
            rc = buf_append(&update.keys, "", 1);
    }
    json_decref(root);
    if (rc < 0)
        buf_close(&update.keys);
    else
        *ret_update = update;
    return rc;
}
