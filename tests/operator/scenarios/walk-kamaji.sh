# The commands of the tutorial about Kamaji work.
use_kamaji
commands_of "$kamaji_tutorial" | type_commands
