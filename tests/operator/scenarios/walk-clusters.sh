# The commands of the page about clusters work.
commands_of "$clusters_page" | type_commands
