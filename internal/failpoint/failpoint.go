// Package failpoint lets a test end this process, or have it fail or hang, at a named step of its
// work. Only builds with the tag "failpoint" have that: in others At is nothing.
//
// A test sets a point by a file of its name, a slash in it written as "+", in the directory that
// the variable HEDDLE_FAILPOINTS names. The file says what happens when the step is reached next:
// "end", "fail" or "hang". It is renamed then, with ".reached" behind its name, so that nothing
// happens twice; what hangs goes on once that file is gone, too.
//
// The word before a name's slash says what leads to the step. e2e/failpoint_test.go does that, and
// walks all names that it finds in the source.
package failpoint
