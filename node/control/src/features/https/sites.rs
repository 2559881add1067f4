//! Finds out whether visitors of the websites get a valid certificate from this peer.

use ipfs_cluster_protocol::{
    api::site::{SiteCertificate, SiteProblem},
    site::Site,
};
use ipfs_cluster_runtime::http::certificates::Certificate;

use super::{CertificateProblem, Https, describe_expiry, expires_soon};

impl Https {
    /// Returns the certificate for a name in `tls.cert_dir`.
    pub(super) fn own_certificate(&self, name: &str) -> Option<Certificate> {
        self.0.directory.as_ref()?.find(name)
    }

    /// Returns the certificate that visitors of a host get, if it contains the host.
    fn served(&self, host: &str) -> Option<Certificate> {
        self.0.gateway.get()?;
        self.0
            .certificates
            .as_ref()?
            .select(host)
            .filter(|found| found.contains(host))
    }

    /// Describes the certificate of a website.
    pub(crate) fn site_certificate(&self, host: &str) -> Option<SiteCertificate> {
        let served = self.served(host)?;
        let ordered = self.0.certificates.as_ref()?.get(host);
        let is_ordered = ordered.is_some_and(|ordered| ordered.not_after == served.not_after);
        Some(SiteCertificate::new(served.not_after.into(), is_ordered))
    }

    /// Returns the problem with the certificate of a website. Tenants read it, so it names no file.
    pub(crate) fn site_problem(&self, host: &str) -> Option<SiteProblem> {
        self.0.gateway.get()?;
        let served = self.served(host);
        let message = match &served {
            Some(served) if !expires_soon(served) => return None,
            Some(served) => format!("the certificate {}", describe_expiry(served)),
            None => "no certificate contains the host, so browsers refuse it".to_owned(),
        };
        let Some(renewals) = &self.0.renewals else {
            let hint = match served {
                Some(_) => "renew the certificate; the peer reads the files within a minute",
                None => "put a certificate for the host into tls.cert_dir, or set tls.acme",
            };
            return Some(SiteProblem::new(message, hint));
        };
        match (renewals.hint(host), served) {
            (Some(hint), _) => Some(SiteProblem::new(
                format!("{message}; the order fails"),
                hint,
            )),
            (None, Some(served)) if !served.is_expired() => None,
            (None, _) => Some(SiteProblem::new(
                "the certificate is not issued yet",
                "wait a minute for the order",
            )),
        }
    }

    /// Returns the problem with the certificate of a preview, unless it only waits for its order.
    pub(crate) fn preview_problem(&self, site: &Site) -> Option<SiteProblem> {
        site.preview.as_ref()?;
        if let Some(renewals) = &self.0.renewals {
            renewals.hint(&site.host)?;
        }
        self.site_problem(&site.host)
    }

    /// Returns the hosts of the websites, without previews, and the domain if `tls.cert_dir` may contain it.
    pub(super) fn served_names(&self) -> Vec<String> {
        let sites = self
            .0
            .sites
            .get()
            .map(|sites| sites.borrow().clone())
            .unwrap_or_default();
        let hosts = sites
            .iter()
            .filter(|site| site.preview.is_none())
            .map(|site| &site.host);
        let domain = self.0.domain.iter().filter(|_| self.0.directory.is_some());
        domain.chain(hosts).cloned().collect()
    }

    /// Describes the first invalid file in `tls.cert_dir`.
    pub(super) fn directory_problem(&self) -> Option<CertificateProblem> {
        let message = format!(
            "failed to load a certificate: {}",
            self.0.directory.as_ref()?.error()?
        );
        Some(CertificateProblem::new(
            message,
            "correct or remove the file; the peer reads it within a minute",
        ))
    }

    /// Describes the names without a valid certificate, unless the peers order certificates.
    pub(super) fn sites_problem(&self) -> Option<CertificateProblem> {
        let names = self
            .served_names()
            .into_iter()
            .filter(|_| self.0.renewals.is_none());
        let mut failing = names.filter_map(|host| Some((self.site_problem(&host)?, host)));
        let (problem, host) = failing.next()?;
        let others = match failing.count() {
            0 => String::new(),
            more => format!(" (and {more} more)"),
        };
        Some(CertificateProblem::new(
            format!("{host}{others}: {}", problem.message),
            problem.hint,
        ))
    }
}
