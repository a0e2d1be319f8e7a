/* Users' plug-ins include this path (docs/compatibility.md). */
#include "nn/models/model.h"
