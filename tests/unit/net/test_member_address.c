#include "kvcore/topology/member_address.h"

#include "kvcore/topology/membership.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

static void only_mapped_addresses_are_rewritten(void **state)
{
    (void)state;
    static const struct {
        const char *text, *normalized; /* NULL if unchanged */
    } cases[] = {{"[::ffff:10.0.0.7]:7400", "10.0.0.7:7400"},
                 {"[::FFFF:6464:6464]:1", "100.100.100.100:1"},
                 {"[0000:0000:0000:0000:0000:ffff:255.255.255.255]:65535", "255.255.255.255:65535"},
                 {"[::1]:7400", NULL},
                 {"[::10.0.0.7]:7400", NULL},
                 {"[fe80::1%eth0]:7400", NULL},
                 {"[::ffff:10.0.0.7", NULL},
                 {"[0000:0000:0000:0000:0000:ffff:255.255.255.2555]:1", NULL},
                 {"[]:1", NULL},
                 {"host:7400", NULL},
                 {":7400", NULL},
                 {"", NULL}};
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        char *text = strdup(cases[i].text);
        member_address_normalize(text);
        assert_string_equal(text, cases[i].normalized ? cases[i].normalized : cases[i].text);
        assert_true(member_address_equal(text, cases[i].text));
        free(text);
    }
    assert_false(member_address_equal("[::ffff:10.0.0.7]:7400", "10.0.0.7:7401"));
    assert_false(member_address_equal("10.0.0.8:7400", "[::ffff:10.0.0.7]:7400"));
}

static void stored_membership_with_mapped_addresses_is_decoded_as_ipv4(void **state)
{
    (void)state;
    static struct membership stored = {.shard = 1}, read;
    struct buf bytes = {0};
    membership_set_address(&stored, 1, 1, "[::ffff:10.0.0.7]:7400");
    membership_set_address(&stored, 2, 1, "[2001:db8::7]:7400");
    assert_int_equal(membership_encode(&bytes, &stored), 0);
    struct decode decode = {bytes.data, bytes.data + bytes.len, false};
    membership_decode(&decode, &read);
    assert_false(decode.bad);
    assert_string_equal(membership_address(&read, 1), "10.0.0.7:7400");
    assert_string_equal(membership_address(&read, 2), "[2001:db8::7]:7400");
    buf_close(&bytes);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(only_mapped_addresses_are_rewritten),
        cmocka_unit_test(stored_membership_with_mapped_addresses_is_decoded_as_ipv4),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
