package docker

import (
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/spelling"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// Docker's own drivers accept any option, and tools keep their settings there. heddle accepts them too,
// but reports them.

// restrictingOptions are the last words of the settings without which a network would be more exposed.
var restrictingOptions = []string{"encrypted", "enable_icc", "host_binding_ipv4"}

// isMeantForHeddle reports whether a key is an option of one of heddle's drivers, or clearly a mistaken one.
func isMeantForHeddle(key string) bool {
	key = strings.ToLower(strings.TrimLeft(strings.TrimSpace(key), "-"))
	lastWord := key[strings.LastIndexByte(key, '.')+1:]
	isForeign := strings.Contains(key, ".") && !strings.HasPrefix(key, "com.docker.")
	if isForeign {
		return strings.HasPrefix(key, "heddle.")
	}

	meansEncryption := strings.HasPrefix(lastWord, "encr") || strings.HasSuffix(lastWord, "encryption") ||
		spelling.Nearest(lastWord, []string{"encrypted", "encryption"}) != ""
	meansRestriction := lastWord == "internal" ||
		slices.ContainsFunc(restrictingOptions, func(name string) bool { return spelling.IsTypo(lastWord, name) })
	resemblesOption := slices.ContainsFunc(append(overlay.DriverOptionNames(), "driver"), func(name string) bool {
		isCommonWord := name == "name" || name == "mode" || name == "flag" // one edit gives another word
		return key == name || !isCommonWord && spelling.IsTypo(key, name)
	})
	return meansEncryption || meansRestriction || resemblesOption || strings.HasPrefix(key, "heddle")
}

// OptionWarnings returns a problem for each ignored option of a network from which the user may expect an
// effect.
func OptionWarnings(n overlay.NetworkSpec) (found []problem.Problem) {
	for _, entry := range strings.Fields(n.Labels[LabelIgnoredOptions]) {
		action, _ := classifyOption(n, entry, "")
		switch {
		case strings.HasSuffix(entry, "="+natUnprotected):
			found = append(found, problem.New(problem.IgnoredOption, problem.Subject{},
				"network %s treats the option %s as nat, because other hosts cannot route to its containers",
				n.Name, entry).
				Fix("publish the ports that they need, and remove the option"))
		case action == optionUnknown:
			found = append(found, problem.New(problem.IgnoredOption, problem.Subject{},
				"network %s has the unknown option %s, which heddle ignores",
				n.Name, entry).
				Fix("correct or remove it, unless another tool reads it"))
		}
	}
	return found
}
