//go:build linux

// Command vm-agent replaces the test binary in virtual machines of another architecture.
package main

import (
	"log"

	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/e2e/vm"
)

func main() {
	vm.Main()
	probe.Main()
	log.Fatal("this program is only for the hosts of `make vm`")
}
