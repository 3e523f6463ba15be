#include "kvcore/bucket/s3/s3_xml.h"

#include "kvcore/bucket/bucket.h"

#include <stdio.h>
#include <stdlib.h>

enum { TAG_BYTES = 32, KEY_BYTES = 1025, ENTITY_BYTES = 12 };

/* Removes everything up to the end of the first `text`. Returns false if there is none. */
static bool skip_past(struct bytes *xml, const char *text)
{
    const char *found = xml->len ? memmem(xml->data, xml->len, text, strlen(text)) : NULL;
    if (!found)
        return false;
    size_t skipped = (size_t)(found - xml->data) + strlen(text);
    *xml = bytes_make(xml->data + skipped, xml->len - skipped);
    return true;
}

bool s3_xml_has_root(struct bytes xml, const char *name)
{
    do {
        if (!skip_past(&xml, "<"))
            return false;
    } while (xml.len && xml.data[0] == '?');

    size_t len = strlen(name);
    return xml.len > len && memcmp(xml.data, name, len) == 0 && memchr("> \r\n", xml.data[len], 4);
}

/* Removes an entity after its '&', and returns its character. Returns 0 unless that is ASCII. */
static char take_entity(struct bytes *xml)
{
    static const struct {
        const char *name;
        char character;
    } named[] = {{"amp", '&'}, {"lt", '<'}, {"gt", '>'}, {"quot", '"'}, {"apos", '\''}};
    char name[ENTITY_BYTES] = "", *end;
    const char *start = xml->data;
    if (!skip_past(xml, ";") || xml->data - start > ENTITY_BYTES)
        return 0;
    memcpy(name, start, (size_t)(xml->data - start) - 1);

    for (size_t i = 0; i < sizeof named / sizeof named[0]; i++)
        if (strcmp(name, named[i].name) == 0)
            return named[i].character;
    unsigned long number = name[1] == 'x' ? strtoul(name + 2, &end, 16) : strtoul(name + 1, &end, 10);
    return name[0] == '#' && !*end && number < 0x80 ? (char)number : 0;
}

/* Copies the text up to the next tag. */
static bool copy_text(struct bytes xml, char *ret_text, size_t text_bytes)
{
    for (size_t len = 0; xml.len && len < text_bytes; len++) {
        char next = xml.data[0];
        xml = bytes_make(xml.data + 1, xml.len - 1);
        if (next == '<') {
            ret_text[len] = '\0';
            return true;
        }

        ret_text[len] = next == '&' ? take_entity(&xml) : next;
        if (!ret_text[len])
            break;
    }
    ret_text[0] = '\0';
    return false;
}

bool s3_xml_get(struct bytes xml, const char *name, char *ret_text, size_t text_bytes)
{
    char tag[TAG_BYTES];
    snprintf(tag, sizeof tag, "<%s>", name);
    ret_text[0] = '\0';
    return skip_past(&xml, tag) && copy_text(xml, ret_text, text_bytes);
}

/* The store takes an object that a listing lacks for lost, so every doubt fails the page. */
bool s3_xml_check_page(struct bytes xml, const char *prefix, char ret_token[S3_CONTINUATION_BYTES])
{
    struct bytes rest = xml;
    if (!s3_xml_has_root(xml, "ListBucketResult") || !skip_past(&rest, "</ListBucketResult>"))
        return false;

    /* A server that has decoded the prefix differently would return an empty page. */
    char text[KEY_BYTES];
    if (!s3_xml_get(xml, "Prefix", text, sizeof text) || strcmp(text, prefix) != 0)
        return false;

    s3_xml_get(xml, "IsTruncated", text, sizeof text);
    if (strcmp(text, "true") == 0)
        return s3_xml_get(xml, "NextContinuationToken", ret_token, S3_CONTINUATION_BYTES) && ret_token[0];
    ret_token[0] = '\0';
    return strcmp(text, "false") == 0;
}

int s3_xml_add_keys(struct bytes xml, const char *prefix, unsigned partition, struct buf *ids)
{
    size_t prefix_len = strlen(prefix);
    int rc = 0;
    for (char key[KEY_BYTES]; rc == 0 && skip_past(&xml, "<Key>");)
        if (copy_text(xml, key, sizeof key) && strncmp(key, prefix, prefix_len) == 0)
            rc = bucket_add_listed(ids, partition, bytes_of(key + prefix_len));
    return rc;
}
