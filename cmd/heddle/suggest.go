package main

import (
	"cmp"
	"strings"

	"github.com/spf13/cobra"
)

// suggestCommands returns suggestions for an unknown subcommand typed[0] of cmd: the subcommand
// with the closest spelling or, failing that, the commands of that name in other groups.
func suggestCommands(cmd *cobra.Command, typed []string) (suggestions []string) {
	if sub := nearestCommand(cmd, typed[0]); sub != nil {
		if len(typed) > 1 {
			sub = cmp.Or(nearestCommand(sub, typed[1]), sub)
		}
		return []string{sub.CommandPath()}
	}
	root := cmd.Root()
	for _, group := range append(root.Commands(), root) {
		for _, sub := range group.Commands() {
			if sub.Name() == typed[0] || sub.HasAlias(typed[0]) {
				suggestions = append(suggestions, sub.CommandPath())
			}
		}
	}
	return suggestions
}

// nearestCommand returns the subcommand of cmd whose name is closest to typed, or nil.
func nearestCommand(cmd *cobra.Command, typed string) *cobra.Command {
	var names []string
	commands := map[string]*cobra.Command{}
	for _, sub := range cmd.Commands() {
		if !sub.Hidden {
			names = append(names, sub.Name())
			commands[sub.Name()] = sub
		}
	}
	return commands[nearest(typed, names)]
}

// nearest returns the name that starts with typed, or else the one with the smallest edit distance.
// It returns "" if every name differs in more than a third of the letters.
func nearest(typed string, names []string) (best string) {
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

// distance returns the optimal string alignment distance between a and b: the number of insertions,
// deletions, substitutions and transpositions.
func distance(a, b string) int {
	d := make([][]int, len(a)+1)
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
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				d[i][j] = min(d[i][j], d[i-2][j-2]+1)
			}
		}
	}
	return d[len(a)][len(b)]
}
