# Runs one of SQLite's test files in its testfixture, and reports each test for results.py.
#
# The same driver runs on a plain file and on a mount, so its changes to SQLite's harness apply to
# both sides of the comparison. It is configured through the environment:
#
#   SUITE_FILE     the test file
#   SUITE_HARNESS  the directory of SQLite's tester.tcl
#   SUITE_SET_WAL  1 if each connection sets journal_mode=WAL
#
# files.tcl describes the other variables.

namespace eval suite {
  variable directory [pwd]
}

# Prints a line of tab-separated fields, whose prefix sets it apart from the tests' own output.
proc suite::report {args} {
  variable directory
  # The two sides run in different directories, which some results contain.
  set replacements [list $directory DIR \n " " \r " " \t " "]
  set fields [lmap field $args {string map $replacements $field}]
  chan puts stdout "\n@@\t[join $fields \t]"
  chan flush stdout
}

source [file join [file dirname [info script]] files.tcl]

# The harness moves the lock byte from 1 GiB to 64 KiB, and no other SQLite could read such a file.
proc sqlite3_test_control_pending_byte {args} {
  return 0x40000000
}

set argv0 $env(SUITE_FILE)
set argv {--testdir= --maxerror=1000000 --verbose=0}
set testdir $env(SUITE_HARNESS)
if {$env(SUITE_SET_WAL)} {
  # Some tests open a locked or read-only database on purpose, so the pragma may fail.
  set G(perm:dbconfig) {
    if {[catch {$::dbhandle eval {PRAGMA journal_mode=WAL}} ::suite::wal_error]} {
      ::suite::report note "failed to set WAL mode: $::suite::wal_error"
    }
  }
}
source $testdir/tester.tcl

# The harness calls this at the start of each test, from a procedure that has the test's name.
rename incr_ntest suite::original_incr_ntest
proc incr_ntest {} {
  upvar 1 name name cmd cmd
  if {[info exists name] && [info exists cmd]} {
    suite::report test $name
  }
  # A journal draws from the same generator as random(), and only one side may have a journal.
  # Seeding it for each test gives both sides the same data.
  set count [suite::original_incr_ntest]
  prng_seed $count
  return $count
}
prng_seed 1
expr {srand(1)}

rename fail_test suite::original_fail_test
proc fail_test {name} {
  upvar 1 result result
  suite::report fail [expr {[info exists result] ? $result : "failed without a result"}]
  suite::original_fail_test $name
}

rename finalize_testing suite::original_finalize_testing
proc finalize_testing {} {
  suite::report end
  suite::original_finalize_testing
}

# Ordinary files also have a few tests that inject faults. Skip those, and keep the harness from
# defining the commands again.
foreach command {do_faultsim_test do_ioerr_test do_malloc_test} {
  proc $command {args} {}
}
rename source suite::original_source
proc source {args} {
  if {[file tail [lindex $args end]] ne "malloc_common.tcl"} {
    tailcall suite::original_source {*}$args
  }
}

# Runs the top-level commands of a file one by one, because an error between two tests would
# otherwise end the file. Such an error counts as a failed test that is named after its line.
proc suite::run_file {path} {
  # Tests that grow a database beyond the lock byte would write 1 GiB.
  set replacements {$::sqlite_pending_byte 65536 $sqlite_pending_byte 65536}
  set input [open $path]
  set lines [split [read $input] \n]
  close $input

  set command ""
  set line_number 0
  foreach line $lines {
    incr line_number
    append command $line \n
    if {![info complete $command]} {
      continue
    }
    try {
      uplevel #0 [string map $replacements $command]
    } on error {message} {
      report test line-$line_number
      report fail $message
    } on return {} {
      break
    }
    set command ""
  }
}

info script $argv0
suite::run_file $argv0
finalize_testing
