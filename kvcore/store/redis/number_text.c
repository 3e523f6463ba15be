/* Valkey chooses the digits of an argument with Florian Loitsch's algorithm Grisu2. Rejected: the shortest output of
 * printf that restores the number. Grisu2 sometimes has other digits (1e23 is 99999999999999990000000), and the text
 * may become a key.
 */
#include "kvcore/store/redis/number_text.h"

#include <float.h>
#include <math.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum {
    POWER_MIN = -348, /* Valkey scales by 10^(POWER_MIN + n * POWER_STEP) */
    POWER_STEP = 8,
    FRACTION_BITS_MAX = 60, /* leaves room to multiply by 10 */
    LIMBS = 40,             /* of 32 bits; enough for 10^348 and 65 more bits */
};

/* digits * 10^exponent */
struct decimal {
    uint64_t digits;
    int exponent;
};

static int log2_of_power(int power) { return (int)floor(power * (M_LN10 / M_LN2)); }

/* Returns the leading 64 bits of 10^power, rounded. `power` is a multiple of 4. */
static uint64_t significand_of_power(int power)
{
    uint32_t limbs[LIMBS] = {0};
    int unit_limb = power < 0 ? LIMBS - 1 : 2;
    limbs[unit_limb] = 1;
    for (int remaining = abs(power); remaining; remaining -= 4) {
        uint64_t carry = 0;
        for (int i = 0; power > 0 && i < LIMBS; i++, carry >>= 32) {
            carry += (uint64_t)limbs[i] * 10000;
            limbs[i] = (uint32_t)carry;
        }
        for (int i = LIMBS - 1; power < 0 && i >= 0; i--, carry %= 10000) {
            carry = carry << 32 | limbs[i];
            limbs[i] = (uint32_t)(carry / 10000);
        }
    }
    uint64_t significand = 0;
    int bit = 32 * unit_limb + log2_of_power(power);
    for (int i = 0; i < 64; i++, bit--)
        significand = significand << 1 | (limbs[bit / 32] >> (bit % 32) & 1);
    return significand + (limbs[bit / 32] >> (bit % 32) & 1);
}

/* Returns a * b / 2^64, rounded. */
static uint64_t multiply_high(uint64_t a, uint64_t b)
{
    uint64_t low = (a & UINT32_MAX) * (b & UINT32_MAX);
    uint64_t first = (a >> 32) * (b & UINT32_MAX) + (low >> 32);
    uint64_t second = (a & UINT32_MAX) * (b >> 32) + (first & UINT32_MAX);
    return (a >> 32) * (b >> 32) + (first >> 32) + (second >> 32) + (second >> 31 & 1);
}

/* Returns the decimal with the fewest digits between the fixed-point numbers `low` and `high`, nearest to `target`. */
static struct decimal choose_decimal(uint64_t low, uint64_t target, uint64_t high, int fraction_bits)
{
    struct decimal result = {.digits = high >> fraction_bits};
    uint64_t unit = UINT64_C(1) << fraction_bits;
    uint64_t to_result = high % unit, to_target = high - target, to_low = high - low; /* distances from `high` */
    while (to_result + result.digits % 10 * unit <= to_low) {
        to_result += result.digits % 10 * unit;
        result = (struct decimal){result.digits / 10, result.exponent + 1};
        unit *= 10;
    }
    while (to_result > to_low || (to_result == to_low && result.exponent < 0)) {
        result = (struct decimal){result.digits * 10 + to_result * 10 / unit, result.exponent - 1};
        to_result = to_result * 10 % unit;
        to_target *= 10;
        to_low *= 10;
    }
    for (; to_result < to_target && to_target - to_result > unit / 2 && to_low - to_result >= unit; to_result += unit)
        result.digits--;
    return result;
}

/* `number` is finite and positive. All values within half the distance to its neighbours restore it. */
static struct decimal convert_to_decimal(double number)
{
    int exponent;
    uint64_t significand = (uint64_t)ldexp(frexp(number, &exponent), 64);
    int missing_bits = exponent < DBL_MIN_EXP ? DBL_MIN_EXP - exponent : 0;
    uint64_t above = UINT64_C(1) << (63 - DBL_MANT_DIG + missing_bits);
    uint64_t below = significand == UINT64_C(1) << 63 && !missing_bits ? above / 2 : above;
    int power = POWER_MIN, fraction_bits;
    while ((fraction_bits = 63 - exponent - log2_of_power(power)) > FRACTION_BITS_MAX)
        power += POWER_STEP;
    uint64_t scale = significand_of_power(power);
    uint64_t low = multiply_high(significand - below, scale) + 1, high = multiply_high(significand + above, scale) - 1;
    struct decimal result = choose_decimal(low, multiply_high(significand, scale), high, fraction_bits);
    result.exponent -= power;
    return result;
}

/* Most numbers are integers, for which printf is several times slower. */
static struct number_text format_integer(int64_t integer)
{
    struct number_text result = {"-"};
    int end = integer < 0;
    for (int64_t rest = integer / 10; rest; rest /= 10)
        end++;
    do
        result.text[end--] = (char)('0' + llabs(integer % 10));
    while (integer /= 10);
    return result;
}

struct number_text number_text_rounded(double number)
{
    struct number_text result;
    if (fabs(number) < 1e14 && number == trunc(number) && number != 0)
        return format_integer((int64_t)number);
    snprintf(result.text, sizeof result.text, "%.14g", number);
    return result;
}

struct number_text number_text_exact(double number)
{
    static const char zeros[] = "0000000";
    if (fabs(number) <= 0x1p62 && number == trunc(number))
        return format_integer((int64_t)number);
    if (!isfinite(number))
        return number_text_rounded(number);
    struct decimal decimal = convert_to_decimal(fabs(number));
    struct number_text digits = format_integer((int64_t)decimal.digits), result = {"-"};
    int point = (int)strlen(digits.text) + decimal.exponent;
    bool is_plain = decimal.exponent < 8 && (decimal.exponent > -7 || abs(point - 1) < 4);
    char *out = result.text + (number < 0);
    size_t size = sizeof result.text - 1;
    if (!is_plain)
        snprintf(out, size, "%c%s%.19se%+d", digits.text[0], digits.text[1] ? "." : "", digits.text + 1, point - 1);
    else if (decimal.exponent >= 0)
        snprintf(out, size, "%.19s%.*s", digits.text, decimal.exponent, zeros);
    else if (point <= 0)
        snprintf(out, size, "0.%.*s%.19s", -point, zeros, digits.text);
    else
        snprintf(out, size, "%.*s.%.19s", point, digits.text, digits.text + point);
    return result;
}
