//! Makes the request that completes a multipart upload conditional.
//!
//! The client has no option for that, and passes no extensions to that request on S3. The task that
//! completes an upload therefore marks itself, and the HTTP services below the client add the
//! header. Google Cloud Storage has no conditions for such uploads.

use async_trait::async_trait;
use hyper::header::{AUTHORIZATION, HeaderValue, IF_NONE_MATCH};
use object_store::azure::{AzureAccessKey, AzureAuthorizer, AzureCredential};
use object_store::client::{
    HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{Error, MultipartUpload};

tokio::task_local! {
    static IS_CONDITIONAL: ();
}

/// Completes an upload unless the store reports that the object exists, and then returns false.
pub(super) async fn complete_if_new(upload: &mut dyn MultipartUpload) -> Result<bool, Error> {
    match IS_CONDITIONAL.scope((), upload.complete()).await {
        Ok(_) => Ok(true),
        Err(Error::Precondition { .. } | Error::AlreadyExists { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Adds the condition if the request belongs to [`complete_if_new`], and returns whether it does.
pub(super) fn add_condition(request: &mut HttpRequest) -> bool {
    let is_conditional = IS_CONDITIONAL.try_with(|()| ()).is_ok();
    if is_conditional {
        let any = HeaderValue::from_static("*");
        request.headers_mut().insert(IF_NONE_MATCH, any);
    }
    is_conditional
}

/// An HTTP client for Azure that adds the condition.
pub(crate) struct AzureCompletions {
    client: HttpClient,
    account: String,
    /// The account's key, whose signature covers the condition. Tokens sign no headers.
    key: Option<AzureCredential>,
}

impl AzureCompletions {
    pub(crate) fn wrap(
        client: HttpClient,
        account: &str,
        key: Option<&str>,
    ) -> Result<HttpClient, Error> {
        let key = key.map(AzureAccessKey::try_new).transpose()?;
        Ok(HttpClient::new(Self {
            client,
            account: account.to_owned(),
            key: key.map(AzureCredential::AccessKey),
        }))
    }
}

/// Omits the key.
impl std::fmt::Debug for AzureCompletions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.account)
    }
}

#[async_trait]
impl HttpService for AzureCompletions {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if add_condition(&mut request)
            && let Some(key) = &self.key
        {
            request.headers_mut().remove(AUTHORIZATION);
            AzureAuthorizer::new(key, &self.account)
                .try_authorize(&mut request)
                .map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        }
        self.client.execute(request).await
    }
}
