/* Parses hexadecimal digits in escape sequences. */
#ifndef KV_TEXT_HEX_H
#define KV_TEXT_HEX_H

/* Returns the value of an upper- or lower-case hexadecimal digit, or -1 for any other character. */
static inline int hex_digit(char letter)
{
    if (letter >= '0' && letter <= '9')
        return letter - '0';
    char lower = letter | 0x20;
    return lower >= 'a' && lower <= 'f' ? lower - 'a' + 10 : -1;
}

#endif
