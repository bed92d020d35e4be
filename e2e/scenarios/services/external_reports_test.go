//go:build linux

package services

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

func TestUnreachableExternalServiceIsReported(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	m := env.Host(1)
	const (
		byName  = "[[allow]]\nfrom = '*'\nto = 'dns:mail.example.test'\n[[test]]\nfrom = '*'\nallow = 'dns:mail.example.test:80'\n"
		warning = "does not allow dns:mail.example.test"
	)
	env.Heddle(m, "network", "create", "blue")
	env.Attach(m, "app", "blue")
	env.Heddle(m, "policy", "apply", "blue", env.PolicyFile(m, byName))

	env.CheckOutput(m, "heddle service create mail --network blue --external 192.0.2.9 --alias mail.example.test 2>&1", warning)
	env.AwaitProblem(m, warning, true)
	env.AwaitFinding(m, "network policy", "warning", warning)
	env.CheckOutput(m, "heddle export | heddle apply - 2>&1", warning)
	env.CheckOutput(m, "! heddle policy check app dns:mail.example.test:80", "denied", "service mail")
	env.HeddleFails(m, 1, []string{"tests failed", "service mail"}, "policy", "apply", "blue", env.PolicyFile(m, byName))

	env.Heddle(m, "policy", "apply", "blue", env.PolicyFile(m, byName+"[[allow]]\nfrom = '*'\nto = '192.0.2.9'\n"))
	env.AwaitProblem(m, warning, false)
	env.Heddle(m, "policy", "check", "app", "dns:mail.example.test:80")
	env.Sh(m, "heddle export | sed s/192.0.2.9/192.0.2.10/ | heddle apply -") // the rule and the service change together

	env.Heddle(m, "network", "create", "closed", "--internal")
	env.Heddle(m, "service", "create", "db", "--network", "closed", "--external", "192.0.2.9")
	env.Attach(m, "job", "closed")
	env.CheckOutput(m, "! heddle trace job db --port 80 2>&1", "heddle attach job --network")
}
