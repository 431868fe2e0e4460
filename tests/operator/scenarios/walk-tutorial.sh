# The commands of the tutorial work. After its clean-up, so does the trial installation.
commands_of "$tutorial" "$install_page" | type_commands
eventually on main-0 put greeting hello
