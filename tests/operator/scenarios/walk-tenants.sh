# The commands of the page about tenants work.
commands_of "$tenants_page" | type_commands
