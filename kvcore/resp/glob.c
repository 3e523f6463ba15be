/* The pattern after its literal prefix is a nondeterministic automaton, simulated with one bit per state (the shift-and
 * algorithm). An element is anything that matches exactly one byte, and state N means that N elements have matched.
 * `steps` has, for each byte value, the states whose next element accepts it. `loops` has the states at a '*'.
 */
#include "kvcore/resp/glob.h"

#include <errno.h>

static void set_bit(uint64_t *words, size_t bit) { words[bit / 64] |= 1ull << bit % 64; }

/* Makes the current element accept the bytes from `first` to `last`. */
static void accept_range(struct resp_glob *glob, unsigned first, unsigned last)
{
    for (unsigned c = first; c <= last; c++)
        set_bit(glob->steps + c * glob->words, glob->elements);
}

/* Compiles the class whose contents start at `p`, and returns its end. */
static const unsigned char *compile_class(struct resp_glob *glob, const unsigned char *p, const unsigned char *end)
{
    bool is_negated = p < end && *p == '^';
    for (p += is_negated; p < end && *p != ']'; p++) {
        unsigned first = *p, last = *p;
        if (*p == '\\' && end - p >= 2) {
            first = last = *++p;
        } else if (end - p >= 3 && p[1] == '-') {
            p += 2;
            last = *p;
        }
        accept_range(glob, first < last ? first : last, first < last ? last : first);
    }
    for (unsigned c = 0; is_negated && c < 256; c++)
        glob->steps[c * glob->words + glob->elements / 64] ^= 1ull << glob->elements % 64;
    return p < end ? p + 1 : p;
}

int resp_glob_compile(struct resp_glob *glob, struct bytes pattern)
{
    size_t literal = 0;
    while (literal < pattern.len && literal < KEY_BYTES_MAX && !memchr("*?[\\", pattern.data[literal], 4))
        literal++;
    size_t rest = pattern.len - literal;
    if (rest > RESP_PATTERN_BYTES_MAX)
        return -E2BIG;
    glob->prefix = bytes_make(pattern.data, literal);
    glob->is_prefix_only = rest == 1 && pattern.data[literal] == '*';
    if (glob->is_prefix_only)
        return 0;

    glob->elements = 0;
    glob->words = rest / 64 + 1;
    memset(glob->loops, 0, sizeof glob->loops);
    memset(glob->steps, 0, 256 * glob->words * sizeof glob->steps[0]);
    const unsigned char *p = (const unsigned char *)(rest ? pattern.data + literal : ""), *end = p + rest;
    while (p < end) {
        unsigned c = *p++;
        if (c == '*') {
            set_bit(glob->loops, glob->elements);
            continue;
        }
        if (c == '?') {
            accept_range(glob, 0, 255);
        } else if (c == '[') {
            p = compile_class(glob, p, end);
        } else {
            if (c == '\\' && p < end)
                c = *p++;
            accept_range(glob, c, c);
        }
        glob->elements++;
    }
    return 0;
}

bool resp_glob_match(const struct resp_glob *glob, struct bytes text)
{
    if (text.len < glob->prefix.len || !bytes_equal(bytes_make(text.data, glob->prefix.len), glob->prefix))
        return false;
    if (glob->is_prefix_only)
        return true;
    uint64_t states[RESP_GLOB_WORDS] = {1}, any = 1;
    for (size_t i = glob->prefix.len; i < text.len && any; i++) {
        const uint64_t *steps = glob->steps + (unsigned char)text.data[i] * glob->words;
        uint64_t carry = any = 0;
        for (size_t word = 0; word < glob->words; word++) {
            uint64_t advancing = states[word] & steps[word];
            states[word] = (states[word] & glob->loops[word]) | advancing << 1 | carry;
            carry = advancing >> 63;
            any |= states[word];
        }
    }
    return states[glob->elements / 64] >> glob->elements % 64 & 1;
}
