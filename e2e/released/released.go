// Package released names what operators run when they upgrade to this tree's build. The tests
// upgrade from it and go back to it; each release moves it on.
package released

const (
	Commit = "30a73cf9b315c5a7716a7afd61a34e38a090a1d5"
	Level  = 8 // the feature level that it reads
)
