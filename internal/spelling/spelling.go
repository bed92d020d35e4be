// Package spelling suggests the command or option that a user meant to type.
package spelling

import "strings"

// Nearest returns the name that starts with typed, or else the one with the smallest edit distance.
// It returns "" if every name differs in more than a third of the letters.
func Nearest(typed string, names []string) (best string) {
	typed = strings.ToLower(typed)
	bestDistance := len(typed)/3 + 1
	for _, name := range names {
		if len(typed) > 1 && strings.HasPrefix(name, typed) {
			return name
		}
		if d := distance(typed, name); d < bestDistance {
			best, bestDistance = name, d
		}
	}
	return best
}

// IsTypo reports whether typed differs from name by at most one edit.
func IsTypo(typed, name string) bool {
	return len(typed) <= len(name)+1 && distance(typed, name) <= 1
}

// distance returns the optimal string alignment distance between a and b: the number of insertions,
// deletions, substitutions and transpositions.
func distance(a, b string) int {
	d := make([][]int, len(a)+1) // d[i][j] is the distance between a[:i] and b[:j]
	for i := range d {
		d[i] = make([]int, len(b)+1)
		for j := range d[i] {
			if i == 0 || j == 0 {
				d[i][j] = i + j
				continue
			}

			cost := 1
			if a[i-1] == b[j-1] {
				cost = 0
			}
			d[i][j] = min(d[i-1][j]+1, d[i][j-1]+1, d[i-1][j-1]+cost)

			isTransposed := i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1]
			if isTransposed {
				d[i][j] = min(d[i][j], d[i-2][j-2]+1)
			}
		}
	}
	return d[len(a)][len(b)]
}
