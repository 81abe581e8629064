// Verifies chains of certificates with crypto/x509, for the tests in fuzz/.
//
// It reads chains as JSON, and writes a line for each: the common name, or the error.
package main

import (
	"crypto/x509"
	"encoding/json"
	"log"
	"os"
	"time"
)

type chain struct {
	Host    string   // Empty for the chain of a client.
	Sent    [][]byte // The first one is verified.
	Trusted [][]byte
	Now     int64
}

func main() {
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for input.More() {
		var question chain
		if err := input.Decode(&question); err != nil {
			log.Fatal(err)
		}
		name, err := verify(question)
		answer := map[string]string{"name": name}
		if err != nil {
			answer["error"] = err.Error()
		}
		if err := output.Encode(answer); err != nil {
			log.Fatal(err)
		}
	}
}

// verify uses the same options as a handshake of crypto/tls.
func verify(question chain) (string, error) {
	certificate, err := x509.ParseCertificate(question.Sent[0])
	if err != nil {
		return "", err
	}
	options := x509.VerifyOptions{DNSName: question.Host, CurrentTime: time.Unix(question.Now, 0)}
	if question.Host == "" {
		options.KeyUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	}
	if options.Intermediates, err = pool(question.Sent[1:]); err != nil {
		return "", err
	}
	if options.Roots, err = pool(question.Trusted); err != nil {
		return "", err
	}
	_, err = certificate.Verify(options)
	return certificate.Subject.CommonName, err
}

func pool(all [][]byte) (*x509.CertPool, error) {
	certificates := x509.NewCertPool()
	for _, der := range all {
		certificate, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, err
		}
		certificates.AddCert(certificate)
	}
	return certificates, nil
}
