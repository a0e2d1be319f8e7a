/* Users' plug-ins include this path (docs/extending/stable-headers.md). */
#include "nn/models/model.h"
