/* Hexadecimal digits, as people write them in escapes. */
#ifndef KV_TEXT_HEX_H
#define KV_TEXT_HEX_H

/* The value of a digit in upper or lower case; -1: this is no hexadecimal digit. */
static inline int hex_digit(char letter)
{
    if (letter >= '0' && letter <= '9')
        return letter - '0';
    char lower = letter | 0x20;
    return lower >= 'a' && lower <= 'f' ? lower - 'a' + 10 : -1;
}

#endif
