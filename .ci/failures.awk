# Picks the failed tests and their panic messages out of the output of `cargo test`.

# test-harness lists them at the end of each binary, with indented messages.
/^failed: / { mode = "list"; print; next }
mode == "list" && /^    / { print; next }
mode == "list" { mode = "" }

# The standard harness, which also runs the documentation's examples, has only a section with each one's output.
/^---- .* stdout ----$/ { mode = "section"; left = 12; print "failed: " substr($0, 6, length($0) - 17); next }
mode == "section" && /^(failures:|stack backtrace:|note: run with)/ { mode = "" }
mode == "section" && / panicked at |^Error: / { left = 12 }
mode == "section" && NF > 0 && left-- > 0 { print "    " substr($0, 1, 400) }

# A binary that has crashed lists nothing, but cargo names it.
/^  process didn't exit successfully: .*\(signal: / { print "failed:" substr($0, 2) }
