/* Users' plug-ins include this path (docs/compatibility.md). */
#include "algos/verify/verify.h"
