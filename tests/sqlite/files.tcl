# Replaces the commands with which SQLite's tests handle test.db as a file.
#
# A mount's file has no data and can't be deleted, so its size and its copies come from SQLite, and
# deleting it loads an empty database. A plain test.db is treated alike, because its newest pages
# may be in the WAL.
#
#   SUITE_VFS      the VFS that opens test.db
#   SUITE_EMPTY    an empty database
#   SUITE_COPY     a path for a temporary copy, outside the tests' directory
#   SUITE_PROGRAM  the sqlrep binary, only on a mount
#   SUITE_ADDRESS  the HTTP address of the node, only on a mount

rename file suite::original_file
rename hexio_read suite::original_hexio_read

proc suite::is_database {path} {
  variable directory
  # Tcl expands a leading "~" to a home directory, and fails if that doesn't exist.
  expr {
    [original_file tail ./$path] eq "test.db"
    && [original_file normalize $path] eq "$directory/test.db"
  }
}

# Evaluates a script while the command suite_db is a new connection to test.db.
proc suite::with_connection {script} {
  variable directory
  if {[llength [info commands ::suite_db]]} {
    error "a test's own VFS has accessed test.db during a copy"
  }
  # The harness renames the command, and wraps it in one that configures the connection.
  set open [expr {[llength [info commands ::sqlite_orig]] ? "sqlite_orig" : "sqlite3"}]
  $open ::suite_db $directory/test.db -create 0 -vfs $::env(SUITE_VFS)
  try {
    uplevel 1 $script
  } finally {
    suite_db close
  }
}

proc suite::database_size {} {
  with_connection {
    expr {[suite_db one {PRAGMA page_count}] * [suite_db one {PRAGMA page_size}]}
  }
}

# Returns the path of an ordinary file that has the contents of test.db.
proc suite::export_database {} {
  original_file delete $::env(SUITE_COPY)
  with_connection {suite_db backup $::env(SUITE_COPY)}
  return $::env(SUITE_COPY)
}

proc suite::replace_database {source} {
  variable directory
  if {[info exists ::env(SUITE_ADDRESS)]} {
    exec env -u LD_PRELOAD $::env(SUITE_PROGRAM) load --addr $::env(SUITE_ADDRESS) $source 2>@1
  } else {
    set path $directory/test.db
    original_file delete $path $path-wal $path-shm
    original_file copy $source $path
  }
  return
}

proc suite::delete_files {options paths} {
  foreach path $paths {
    if {[is_database $path]} {
      replace_database $::env(SUITE_EMPTY)
    } else {
      original_file delete {*}[lsearch -all -inline -exact $options -force] -- $path
    }
  }
}

proc file {subcommand args} {
  set options [lsearch -all -inline -glob $args -*]
  set paths [lsearch -all -inline -not -glob $args -*]
  lassign $paths path destination

  if {$subcommand eq "delete"} {
    return [suite::delete_files $options $paths]
  }
  if {$subcommand eq "copy" && [suite::is_database $destination]} {
    return [suite::replace_database $path]
  }
  if {$subcommand in {copy size} && [suite::is_database $path]} {
    try {
      if {$subcommand eq "size"} {
        return [suite::database_size]
      }
      return [suite::original_file copy -force [suite::export_database] $destination]
    } on error {message} {
      # SQLite can't read a database that the test has locked, so the test gets the file itself.
      suite::report note "file $subcommand uses the raw test.db: $message"
      if {$subcommand eq "copy"} {
        # The library doesn't let this process read a marker.
        return [exec env -u LD_PRELOAD cp -- $path $destination]
      }
    }
  }
  tailcall suite::original_file $subcommand {*}$args
}

proc hexio_read {path args} {
  if {[suite::is_database $path]} {
    set path [suite::export_database]
  }
  suite::original_hexio_read $path {*}$args
}

# Tests use this command to damage a file, which is outside the scope of this suite.
proc hexio_write {path offset hex} {
  expr {[string length $hex] / 2}
}
