// Command placeholder stands in for the program that it is named after.
//
// It exits if a flag names a missing file. As an API server, it is ready only while an etcd member is healthy.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

var ports = map[string]string{"kube-apiserver": "6443", "kube-controller-manager": "10257", "kube-scheduler": "10259"}

func main() {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT)
	name := filepath.Base(os.Args[0])
	if name == "dumb-init" {
		os.Exit(supervise(os.Args[slices.Index(os.Args, "--")+1:], signals))
	}
	if slices.Contains(os.Args, "--version") {
		fmt.Println("Kubernetes v1.31.4")
		return
	}
	flags := map[string]string{}
	for _, word := range os.Args[1:] {
		flag, value, _ := strings.Cut(strings.TrimPrefix(word, "--"), "=")
		flags[flag] = value
		if strings.HasSuffix(flag, "file") || strings.HasSuffix(flag, "config") {
			must(os.ReadFile(value))
		}
	}
	if port, serves := ports[name]; serves {
		go serve(port, flags)
	}
	<-signals
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// supervise runs a child, passes signals on to it, and returns its exit code as a shell would.
func supervise(argv []string, signals chan os.Signal) int {
	child := exec.Command(argv[0], argv[1:]...)
	child.Stdout, child.Stderr = os.Stdout, os.Stderr
	must(0, child.Start())
	go func() {
		for received := range signals {
			child.Process.Signal(received)
		}
	}()
	child.Wait()
	if status := child.ProcessState.Sys().(syscall.WaitStatus); status.Signaled() {
		return 128 + int(status.Signal())
	}
	return child.ProcessState.ExitCode()
}

// serve opens the port and notifies systemd only after etcd has answered, as the real API server does.
func serve(port string, flags map[string]string) {
	ready := etcdCheck(flags)
	for !ready() {
		time.Sleep(500 * time.Millisecond)
	}
	for _, path := range []string{"/readyz", "/livez", "/healthz"} {
		http.HandleFunc(path, func(response http.ResponseWriter, _ *http.Request) {
			if ready() {
				fmt.Fprint(response, "ok")
			} else {
				http.Error(response, "[-]etcd failed: reason withheld", http.StatusInternalServerError)
			}
		})
	}
	listener := must(net.Listen("tcp", net.JoinHostPort(flags["bind-address"], port)))
	if socket := os.Getenv("NOTIFY_SOCKET"); socket != "" {
		fmt.Fprint(must(net.Dial("unixgram", socket)), "READY=1")
	}
	log.Fatal(http.ServeTLS(listener, nil, flags["tls-cert-file"], flags["tls-private-key-file"]))
}

// etcdCheck returns a function that reports whether one of --etcd-servers is healthy, or none is named.
func etcdCheck(flags map[string]string) func() bool {
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	if flags["etcd-cafile"] != "" {
		config.RootCAs.AppendCertsFromPEM(must(os.ReadFile(flags["etcd-cafile"])))
		config.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(flags["etcd-certfile"], flags["etcd-keyfile"]))}
	}
	client := http.Client{Timeout: 2 * time.Second, Transport: &http.Transport{TLSClientConfig: config}}
	healthy := func(server string) bool {
		response, err := client.Get(server + "/health")
		if err != nil {
			return false
		}
		defer response.Body.Close()
		return response.StatusCode == http.StatusOK
	}
	return func() bool {
		return flags["etcd-servers"] == "" || slices.ContainsFunc(strings.Split(flags["etcd-servers"], ","), healthy)
	}
}
