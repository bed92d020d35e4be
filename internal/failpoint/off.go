//go:build !failpoint

package failpoint

// Enabled says whether this build has failpoints.
const Enabled = false

// At is a step at which a test may stop this process. An error is what the step fails with.
func At(string) error { return nil }
