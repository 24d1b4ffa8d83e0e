# Builds SQLite's test programs. Make reads this file after SQLite's own Makefile, which defines the
# variables, and generates sqlite3.c and sqlite3.h.

# The tests' default page size is 1024 bytes, but a mount has the cluster's.
SUITE_FLAGS = $(TEMP_STORE) $(TESTFIXTURE_FLAGS) -w -DSQLITE_NO_SYNC=1 \
	-USQLITE_DEFAULT_PAGE_SIZE -DSQLITE_DEFAULT_PAGE_SIZE=$(PAGE_SIZE)

.PHONY: suite
suite: fixture/testfixture fixture/mptester

# SQLite's own rule links statically. `sqlrep run` needs a shared SQLite, as in an application.
fixture/libsqlite3.so.0: sqlite3.c
	mkdir -p fixture
	$(TCC) $(SUITE_FLAGS) -O1 -fPIC -fno-semantic-interposition -shared \
		-Wl,-soname,libsqlite3.so.0 -o $@ sqlite3.c $(TLIBS) -lm

fixture/testfixture: fixture/libsqlite3.so.0
	$(TCC) $(SUITE_FLAGS) -o $@ $(TESTSRC) $(TOP)/src/tclsqlite.c $(LIBTCL) \
		fixture/libsqlite3.so.0 -Wl,-rpath,'$$ORIGIN' -rdynamic $(TLIBS) -lm -lz

# mptester uses the system's SQLite. It begins by deleting its database, which would remove the
# mount, so its calls of unlink() do nothing.
fixture/mptester: sqlite3.h
	mkdir -p fixture
	echo 'int keep_file(const char *path) { return 0; }' > keep_file.c
	$(TCC) -w -Dunlink=keep_file -o $@ $(TOP)/mptest/mptest.c keep_file.c -l:libsqlite3.so.0
