//! One attempt to get a certificate, with the HTTP-01 challenge (RFC 8555, sections 7.4 and 8.3).
//!
//! The order and its key are stored before the authority is asked to issue. After an outage or the loss of the node,
//! the next attempt resumes that order instead of using up one of the few certificates that a name may get in a week.

use std::time::{Duration, Instant, SystemTime};

use basic_agent_types::{millis, rfc3339};
use basic_os::causes::with_causes;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Error, Identifier, NewAccount,
    NewOrder, Order, OrderStatus, Problem, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};

use crate::https::resolver::Usable;
use crate::https::schedule::Failure;
use crate::https::store::{Attempt, OpenOrder, StoreError};
use crate::https::transport::{ERROR_PREFIX, explain};
use crate::https::{Acme, renewal};

const POLLING: RetryPolicy = RetryPolicy::new()
    .initial_delay(Duration::from_millis(500))
    .backoff(1.5)
    .timeout(Duration::from_secs(90));
/// An order that has not finished by then is given up, in case the authority can never finish it.
const RESUME_MAX_MS: u64 = 6 * 3_600_000;

impl Acme {
    /// Stores a new certificate. `attempt` keeps the order for the next attempt.
    pub(crate) async fn order(&self, domain: &str, attempt: &mut Attempt) -> Result<(), Failure> {
        let account = self.account().await?;
        let (mut order, open) = self.open_order(&account, domain, attempt).await?;
        let key = self.store.decrypt(&open.key)?;
        if order.state().status == OrderStatus::Pending {
            self.authorize(domain, &mut order).await?;
        }
        if order.state().status == OrderStatus::Ready {
            order.finalize_csr(&signing_request(domain, &key)?).await?;
        }
        let chain = order.poll_certificate(&POLLING).await?;
        // Resuming would only fetch the same certificate again, if it turns out to be unusable.
        let resumable = attempt.order.take();
        let usable = Usable::new(domain, &chain, key).map_err(|error| {
            Failure::refusal(format!(
                "the authority sent an unusable certificate: {error}"
            ))
        })?;
        let expires = usable.validity.not_after;
        if usable.validity.has_expired(SystemTime::now()) {
            let expires = rfc3339(expires);
            let message = format!("the new certificate expired at {expires}; check the clock");
            return Err(Failure::refusal(message));
        }
        attempt.order = resumable;
        let stored = self.store.put_certificate(domain, chain, open.key, expires);
        Ok(stored.await?)
    }

    async fn account(&self) -> Result<Account, Failure> {
        if let Some(stored) = self.store.account()? {
            let credentials = serde_json::from_slice(&stored).map_err(Error::from)?;
            return Ok(self
                .authority
                .account()
                .from_credentials(credentials)
                .await?);
        }
        let contact = self.config.email.as_ref().map(|to| format!("mailto:{to}"));
        let contact = contact.as_deref();
        let new = NewAccount {
            contact: contact.as_slice(),
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let directory = self.config.directory.clone();
        let (account, credentials) = self
            .authority
            .account()
            .create(&new, directory, None)
            .await?;
        let credentials = serde_json::to_vec(&credentials).map_err(Error::from)?;
        self.store.put_account(&credentials).await?;
        Ok(account)
    }

    /// Resumes the last order if the authority still has it, or else creates one.
    async fn open_order(
        &self,
        account: &Account,
        domain: &str,
        attempt: &mut Attempt,
    ) -> Result<(Order, OpenOrder), Failure> {
        let now = millis(SystemTime::now());
        let is_recent = |open: &OpenOrder| now.abs_diff(open.created) < RESUME_MAX_MS;
        if let Some(open) = attempt.order.clone().filter(is_recent) {
            match account.order(open.url.clone()).await {
                Ok(mut order) => {
                    if order.state().status != OrderStatus::Invalid {
                        return Ok((order, open));
                    }
                }
                Err(Error::Api(problem)) if !is(&problem, "badNonce") => {}
                Err(error) => return Err(error.into()),
            }
        }
        let order = match self.new_order(account, domain).await {
            Err(Error::Api(problem)) if is_account_gone(&problem) => {
                self.store.delete_account().await?;
                let message = "the authority has lost the account or deactivated it; the next attempt creates one";
                return Err(Failure::outage(message));
            }
            created => created?,
        };
        let open = OpenOrder {
            url: order.url().to_owned(),
            created: now,
            key: self
                .store
                .encrypt(&KeyPair::generate()?.serialize_der())
                .await?,
        };
        attempt.order = Some(open.clone());
        self.store.put_attempt(domain, attempt).await?;
        Ok((order, open))
    }

    /// Names the certificate that it replaces if the authority has advised on it, which exempts it from rate limits.
    async fn new_order(&self, account: &Account, domain: &str) -> Result<Order, Error> {
        let identifiers = [Identifier::Dns(domain.to_owned())];
        let issued = self
            .store
            .progress(domain)
            .ok()
            .and_then(|progress| progress.issued);
        let advised = issued.filter(|issued| self.advised_renewal(domain, issued).is_some());
        if let Some(id) = advised.and_then(|issued| renewal::identifier(&issued.chain)) {
            match account
                .new_order(&NewOrder::new(&identifiers).replaces(id))
                .await
            {
                // An outage or a rate limit.
                Err(Error::Other(error)) if error.is::<Failure>() => {
                    return Err(Error::Other(error));
                }
                // The certificate may have been replaced already, or belong to an earlier account.
                Err(_) => {}
                Ok(order) => return Ok(order),
            }
        }
        account.new_order(&NewOrder::new(&identifiers)).await
    }

    /// Returns once the order is ready.
    async fn authorize(&self, domain: &str, order: &mut Order) -> Result<(), Failure> {
        let mut unready = Vec::new();
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let mut challenge = authorization
                .challenge(ChallengeType::Http01)
                .ok_or_else(|| Failure::refusal("the authority offers no HTTP-01 challenge"))?;
            let response = challenge.key_authorization();
            self.publish(&challenge.token, response.as_str()).await?;
            self.take_survey().await;
            unready = self.survey.lock().unready(domain);
            if challenge.status == ChallengeStatus::Pending {
                challenge.set_ready().await?;
            }
        }
        let summary = match order.poll_ready(&POLLING).await {
            Ok(OrderStatus::Ready) => return Ok(()),
            Ok(_) => Failure::refusal("the authority rejected the order without a reason"),
            Err(Error::Api(problem)) if !is(&problem, "badNonce") => Error::Api(problem).into(),
            Err(error) => return Err(error.into()),
        };
        // The challenge has the cause, such as the address that the authority reached.
        let mut authorizations = order.authorizations();
        while let Some(Ok(mut authorization)) = authorizations.next().await {
            if let Ok(state) = authorization.refresh().await
                && let Some(problem) = state
                    .challenges
                    .iter()
                    .find_map(|challenge| challenge.error.as_ref())
            {
                let message = format!("validation failed: {}", explain(problem));
                return Err(Failure {
                    unready,
                    ..Failure::refusal(message)
                });
            }
        }
        Err(summary)
    }
}

/// A deactivated account has no error type of its own (RFC 8555, 7.3.6).
fn is_account_gone(problem: &Problem) -> bool {
    let detail = problem
        .detail
        .as_deref()
        .unwrap_or_default()
        .to_ascii_lowercase();
    is(problem, "accountDoesNotExist")
        || (is(problem, "unauthorized") && detail.contains("deactivated"))
}

fn is(problem: &Problem, kind: &str) -> bool {
    problem
        .r#type
        .as_deref()
        .and_then(|urn| urn.strip_prefix(ERROR_PREFIX))
        == Some(kind)
}

fn signing_request(domain: &str, key: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
    let mut parameters = CertificateParams::new([domain.to_owned()])?;
    parameters.distinguished_name = DistinguishedName::new();
    let request = parameters.serialize_request(&KeyPair::try_from(key)?)?;
    Ok(request.der().to_vec())
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Api(problem) if is(&problem, "badNonce") => Self::outage(explain(&problem)),
            Error::Api(problem) => Self::refusal(explain(&problem)),
            Error::Timeout(retry) => Self {
                retry_after: retry.map_or(Duration::ZERO, |at| at - Instant::now()),
                ..Self::outage("the authority has not finished the order in time")
            },
            Error::Other(other) => match other.downcast() {
                Ok(failure) => *failure,
                Err(other) => Self::refusal(other.to_string()),
            },
            other => Self::refusal(format!(
                "the authority's response is not valid ACME: {other}"
            )),
        }
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self::outage(with_causes(&error))
    }
}

impl From<rcgen::Error> for Failure {
    fn from(error: rcgen::Error) -> Self {
        Self::refusal(format!("cannot make a signing request: {error}"))
    }
}
