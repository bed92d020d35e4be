// Package failpoint lets a test make the process exit, fail or hang at a named step. It is active
// only in builds with the "failpoint" tag; otherwise At does nothing.
//
// A test sets a failpoint by creating a file in the directory $HEDDLE_FAILPOINTS. The file has the
// failpoint's name, with "/" replaced by "+", and contains the action: "end", "fail" or "hang".
// When the step is next reached, the file is renamed with the suffix ".reached", so that it
// triggers only once. A hanging step resumes when that file is removed.
//
// The part of a name before the slash identifies the operation that reaches the step.
// e2e/scenarios/faults/failpoint_test.go runs that operation for every name that it finds in the source.
package failpoint
