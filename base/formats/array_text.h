/* array_text.h - reduces a table of numbers, as NumPy, PyTorch, pandas or R print it, to its numbers and brackets. */
#ifndef CHORALE_BASE_ARRAY_TEXT_H
#define CHORALE_BASE_ARRAY_TEXT_H

#include <stddef.h>

#include "base/status.h"

/* Overwrite with blanks: `W = `, calls such as `np.array(..., dtype=float32)` around brackets, and the column and row
 * labels of a data frame. Lines must end in LF or CRLF, and keep their numbers. With `decimal_commas`, a comma does not
 * separate cells. Returns STATUS_FORMAT and sets *line if the rows are in another order than the columns. */
enum status array_text_strip(char *text, bool decimal_commas, size_t *line);

#endif
