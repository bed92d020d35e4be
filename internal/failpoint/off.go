//go:build !failpoint

package failpoint

// Enabled reports whether this build has failpoints.
const Enabled = false

// At marks a step at which a test can inject a fault. In this build it does nothing.
func At(string) error { return nil }
