/* Tests the comparison of addresses, with a resolver that knows no name. */
#include "kvcore/cli/common/address_match.h"

#include <dlfcn.h>
#include <netdb.h>
#include <setjmp.h>
#include <stdatomic.h>
#include <stddef.h>

#include <cmocka.h>

static atomic_uint lookups;

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **ret_found)
{
    typeof(getaddrinfo) *real = (typeof(getaddrinfo) *)dlsym(RTLD_NEXT, "getaddrinfo");
    if (hints->ai_flags & AI_NUMERICHOST)
        return real(name, service, hints, ret_found);
    lookups++;
    return EAI_NONAME;
}

static void a_name_is_looked_up_once_even_if_that_fails(void **state)
{
    struct lazy_address given = {.text = "unknown.test:1"};
    uv_loop_t loop;
    (void)state;
    assert_int_equal(uv_loop_init(&loop), 0);
    assert_false(address_match_lazy(&loop, &given, &(struct lazy_address){.text = "127.0.0.1:1"}));
    assert_false(address_match_lazy(&loop, &given, &(struct lazy_address){.text = "other.test:1"}));
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&loop), 0);
    assert_in_range(lookups, 0, 1); /* a lookup that times out may not have started yet */
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(a_name_is_looked_up_once_even_if_that_fails)};
    return cmocka_run_group_tests_name("address_match", tests, NULL, NULL);
}
