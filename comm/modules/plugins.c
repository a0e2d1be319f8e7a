/* plugins.c - the module of comm/plugins/interface.h. */
#include "comm/plugins/interface.h"

static const struct plugin_header headers[] = {
#include "plugin_headers.def"
    {.path = nullptr},
};

static void share(status_buffer_fn *buffer, plugin_list *list)
{
    status_share(buffer);
    plugin_share(list);
}

const struct plugin_interface chorale_plugin_interface = {
    .version = PLUGIN_MODULE_VERSION, .soname = PLUGIN_SONAME, .headers = headers, .share = share};
