/* Fuzzes the mapping between Redis keys and paths, with each input as a key and as a path. */
#include "tests/support/keymap_check.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* The first byte selects the database. A byte above 0xf0 stands for a long run, to reach the limits of names. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size == 0)
        return 0;
    char text[KEY_BYTES_MAX + 2 * NAME_BYTES_MAX];
    size_t len = 0;
    for (size_t i = 1; i < size && len <= KEY_BYTES_MAX; i++) {
        size_t run = data[i] > 0xf0 ? data[i] : 1;
        memset(text + len, data[i], run);
        len += run;
    }
    keymap_check_key(bytes_make(text, len), data[0] & 0x80 ? data[0] % RESP_DATABASES : 0);
    keymap_check_path(bytes_make(text, len));
    return 0;
}
